/** The page of one user of a tenant: machines, connections and logins. */
import type { Tenant, User } from "../../api/types";
import { PageBody, PageHead } from "../../kit/panel";
import { Section, SectionLink } from "../../kit/section";
import { QueryState } from "../../kit/table";
import { personName } from "../../lib/format";
import { ROUTE_USERS, routeHref } from "../../lib/route";
import { LOGIN_FILTER, loginsHref } from "../logins/model";
import { LoginTable } from "../logins/table";
import { useMachines } from "../machines/api";
import { machinesByOwner } from "../machines/model";
import { useShowsFlows } from "../traffic/api";
import { Connections } from "../traffic/flows";
import { useUsers } from "./api";
import { OwnedMachines } from "./list";

const LOGIN_ROWS = 10;

export function UserPage({ me, tenant, name }: { me: User; tenant: Tenant; name: string }) {
  const users = useUsers(tenant.id, true);
  const user = users.data?.items.find((each) => each.name === name);
  const machines = machinesByOwner(useMachines(tenant).machines ?? []).get(user?.id ?? "");
  const showsFlows = useShowsFlows(me, tenant.id);
  const filter = { ...LOGIN_FILTER, user: name, since: "30d" };
  const link = <SectionLink href={loginsHref(tenant.slug, filter)}>Open in Logins</SectionLink>;
  return (
    <>
      <PageHead
        title={personName(name)}
        parent={{ name: "Users", href: routeHref(tenant.slug, ROUTE_USERS) }}
        more={user && [name, user.role, user.provider, user.disabled && "disabled"].filter(Boolean).join(" · ")}
      />
      <PageBody>
        <QueryState query={users} />
        {users.data && !user && <p>This tenant has no such user. The Events page shows who deleted users.</p>}
        {user && machines && (
          <Section title="Machines" total={machines.length}>
            <OwnedMachines {...{ user, machines }} tenant={tenant.slug} />
          </Section>
        )}
        {user && showsFlows && <Connections tenant={tenant} involving={`user:${name}`} />}
        <Section title="Logins" more="Last 30 days" actions={link} flush>
          <LoginTable {...{ tenant, filter }} rows={LOGIN_ROWS} />
        </Section>
      </PageBody>
    </>
  );
}
