/** The page of one user of a tenant: account, groups, machines, access, connections and logins. */
import type { Tenant, User } from "../../api/types";
import { PageBody, PageHead } from "../../kit/panel";
import { userTitle } from "../../kit/person";
import { ProblemBox } from "../../kit/problem";
import { Section, SectionLink } from "../../kit/section";
import { QueryState } from "../../kit/table";
import { ROUTE_USERS, routeHref } from "../../lib/route";
import { LOGIN_FILTER, loginsHref } from "../logins/model";
import { LoginTable } from "../logins/table";
import { useMachines } from "../machines/api";
import { machinesByOwner } from "../machines/model";
import { useAllowedActions } from "../role/api";
import { useShowsFlows } from "../traffic/api";
import { Connections } from "../traffic/flows";
import { PageActions } from "./actions";
import { useUserDetails, useUsers } from "./api";
import { UserFacts } from "./facts";
import { UserGroups } from "./groups";
import { OwnedMachines } from "./machines";
import { mayManageUsers, mayReadLog } from "./model";
import { UserReach } from "./reach";
import { AccessWarnings } from "./warnings";

const LOGIN_ROWS = 10;

export function UserPage({ me, tenant, name }: { me: User; tenant: Tenant; name: string }) {
  const users = useUsers(tenant.id, true);
  const user = users.data?.items.find((each) => each.name === name);
  const showsFlows = useShowsFlows(me, tenant.id);
  const filter = { ...LOGIN_FILTER, user: name, since: "30d" };
  const link = <SectionLink href={loginsHref(tenant.slug, filter)}>Open in Logins</SectionLink>;
  return (
    <>
      <PageHead
        title={user ? userTitle(user) : name}
        parent={{ name: "Users", href: routeHref(tenant.slug, ROUTE_USERS) }}
        more={user && [name, user.role, user.provider, user.disabled && "disabled"].filter(Boolean).join(" · ")}
      />
      <PageBody>
        <QueryState query={users} />
        {users.data && !user && <p>This tenant has no such user. The Events page shows who deleted users.</p>}
        {user && <UserSections {...{ me, tenant }} listed={user} />}
        {user && showsFlows && <Connections tenant={tenant} involving={`user:${name}`} />}
        {mayReadLog(me) && (
          <Section title="Logins" more="Last 30 days" actions={link} flush>
            <LoginTable {...{ tenant, filter }} rows={LOGIN_ROWS} />
          </Section>
        )}
      </PageBody>
    </>
  );
}

function UserSections({ me, tenant, listed }: { me: User; tenant: Tenant; listed: User }) {
  const details = useUserDetails(tenant.id, listed.name);
  const { groups, lastLoginAt } = details.data?.items.find(({ id }) => id === listed.id) ?? {};
  const user = { ...listed, groups, lastLoginAt };
  const { machines: all, query } = useMachines(tenant);
  const machines = all && (machinesByOwner(all).get(user.id) ?? []);
  const allowed = useAllowedActions(me, tenant.id, [listed]);
  const mayWrite = mayManageUsers(me, tenant.id);
  return (
    <>
      <PageActions {...{ me, user, allowed }} />
      {mayWrite && <AccessWarnings {...{ me, tenant }} userId={user.id} />}
      {details.error && <ProblemBox error={details.error} onRetry={() => void details.refetch()} />}
      <div className="grid grid-cols-1 gap-7 phone:gap-5 min-[75rem]:grid-cols-2">
        <UserFacts {...{ tenant, user, mayWrite }} />
        <UserGroups {...{ tenant, user, mayWrite }} />
        <Section title="Machines" total={machines?.length}>
          <QueryState query={query} />
          {machines?.length === 0 && (
            <p className="py-2 text-muted">
              No machines yet. The user can add them in a network that has self-service.
            </p>
          )}
          {machines && <OwnedMachines {...{ user, machines }} tenant={tenant.slug} />}
        </Section>
        {machines && groups && <UserReach {...{ tenant, user, machines }} />}
      </div>
    </>
  );
}
