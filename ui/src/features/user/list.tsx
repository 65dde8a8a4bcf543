import { useEffect, useMemo, useState } from "react";
import type { Tenant, User } from "../../api/types";
import { Icon } from "../../kit/icon";
import { Pill, Skeleton } from "../../kit/panel";
import { Avatar } from "../../kit/person";
import { ProblemBox } from "../../kit/problem";
import { Section, SectionLink } from "../../kit/section";
import { StateMark, TONE_TEXT } from "../../kit/state";
import { count, moment, plural, timeFull } from "../../lib/format";
import { useMinute } from "../../lib/hooks";
import { ROUTE_USERS, routeHref, useRoute } from "../../lib/route";
import { loginsHref } from "../logins/model";
import { useMachines } from "../machines/api";
import { type Machine, machinesByOwner } from "../machines/model";
import { shownHref } from "../machines/views";
import { KeyExpiry } from "../node/owner";
import { useProviders } from "../provider/model";
import { useAllowedActions } from "../role/api";
import { type ActionsProps, RowActions } from "./actions";
import { useUserDetails, useUsers } from "./api";
import { userDialogOpen } from "./dialogs";
import { mayManageUsers, userMatches, userTitle } from "./model";
import { AccessWarnings } from "./warnings";

/** A longer list has a search field. */
const FIND_ABOVE = 10;
/** Maximum number of rendered rows. */
const SHOWN = 50;
const MACHINES_SHOWN = 10;

interface UserListProps {
  me: User;
  /** Undefined for cluster-wide users. */
  tenant?: Tenant;
}

export function UserList({ me, tenant }: UserListProps) {
  const tenantId = tenant?.id ?? "";
  const mayWrite = mayManageUsers(me, tenantId);
  const { data, error, refetch } = useUsers(tenantId, true);
  const { machines } = useMachines(tenant);
  const owned = useMemo(() => machinesByOwner(machines ?? []), [machines]);
  const route = useRoute();
  const linked = tenant ? (new URLSearchParams(route.query).get("q") ?? "") : "";
  const [text, setText] = useState(linked);
  useEffect(() => setText(linked), [linked]);

  const detailed = useUserDetails(tenantId).data?.items;
  const details = new Map(detailed?.map(({ id, groups, lastLoginAt }) => [id, { groups, lastLoginAt }]));
  const all = (data?.items ?? []).map((user) => ({ ...user, ...details.get(user.id) }));
  const found = all
    .filter((user) => userMatches(user, text))
    .toSorted(
      (a, b) =>
        Number(b.name === text) - Number(a.name === text) || a.name.localeCompare(b.name, "en", { numeric: true }),
    );
  const shown = found.slice(0, SHOWN);
  const allowed = useAllowedActions(me, tenantId, shown);
  const providers = useProviders(tenantId, mayWrite);
  return (
    <Section
      title={tenant ? `Users of ${tenant.slug}` : "Cluster-wide users"}
      label={tenant ? "Users" : "Cluster-wide users"}
      total={all.length}
      add={
        mayWrite &&
        !providers.isLoading && { label: "New user", onClick: () => userDialogOpen({ what: "create", tenant }) }
      }
    >
      {tenant && mayWrite && data && <AccessWarnings key={tenant.id} {...{ me, tenant }} />}
      {!data && !error && <Skeleton rows={2} />}
      {!data && <ProblemBox error={error} onRetry={() => void refetch()} />}
      {data && all.length === 0 && <p className="py-2 text-muted">No users yet. Superadmins manage this tenant.</p>}
      {(all.length > FIND_ABOVE || text) && (
        <input
          type="search"
          aria-label="Find a user"
          placeholder="Find by name, role, group, provider or “disabled”…"
          className="input my-1.5 h-7.5"
          value={text}
          onChange={(event) => setText(event.target.value)}
        />
      )}
      <ul className="divide-y divide-line/60">
        {shown.map((user) => (
          <UserRow
            key={user.id}
            user={user}
            {...{ me, allowed }}
            isLinkable={mayWrite && !tenant && Boolean(providers.data?.items.length)}
            tenant={tenant?.slug ?? ""}
            machines={owned.get(user.id) ?? []}
          />
        ))}
      </ul>
      {found.length > SHOWN && (
        <p className="py-2 text-xs text-muted">{count(found.length - SHOWN)} more. Search by name to find them.</p>
      )}
      {text && found.length === 0 && <p className="py-2 text-muted">No user matches.</p>}
    </Section>
  );
}

interface UserRowProps extends ActionsProps {
  isLinkable: boolean;
  /** The tenant's slug. */
  tenant: string;
  machines: readonly Machine[];
}

function UserRow({ me, user, allowed, isLinkable, tenant, machines }: UserRowProps) {
  const { name, role, createdAt, provider, identity, disabled, totp } = user;
  const [isOpen, setOpen] = useState(false);
  return (
    <li>
      <div className="flex min-h-10 items-center gap-2.5 touch:min-h-11 phone:py-1">
        <Avatar login={name} displayName={user.displayName} />
        <span className="flex min-w-0 flex-1 items-center gap-2.5 phone:flex-wrap phone:gap-y-0">
          <span className="flex min-w-0 flex-1 flex-wrap items-baseline gap-x-1.5 phone:flex-none phone:basis-full">
            <a
              href={tenant ? routeHref(tenant, ROUTE_USERS, name) : loginsHref("", { user: user.id })}
              className={`line mr-0.5 font-medium hover:underline touch:-my-2.5 touch:min-w-10 touch:py-2.5 ${disabled ? "text-muted" : ""}`}
              title={`Since ${timeFull(createdAt)}`}
            >
              <bdi>{userTitle(user)}</bdi>
            </a>
            {(user.displayName || userTitle(user).includes(" ")) && <span className="text-sm text-muted">{name}</span>}
            {user.id === me.id && <span className="text-2xs text-muted">you</span>}
            {provider && <Pill tone="quiet">{identity?.subject ? provider : `${provider}, no login yet`}</Pill>}
            {totp && <Pill tone="ok">TOTP</Pill>}
            {disabled && <Pill tone="bad">disabled</Pill>}
          </span>
          {machines.length > 0 && (
            <button
              type="button"
              aria-expanded={isOpen}
              className="flex min-h-6 shrink-0 items-center gap-1 px-2 text-muted hover:text-text phone:order-last phone:px-0 phone:text-xs"
              onClick={() => setOpen(!isOpen)}
            >
              {plural(machines.length, "machine")}
              <Icon name="chevron" className={`size-3.5 transition-transform ${isOpen ? "rotate-90" : ""}`} />
            </button>
          )}
          <span className="w-24 shrink-0 text-muted phone:w-auto phone:text-xs">{role}</span>
        </span>
        <RowActions {...{ me, user, allowed, isLinkable }} />
      </div>
      <UserDetails user={user} />
      {isOpen && machines.length > 0 && (
        <div className="mb-2 rounded-lg border bg-ground px-3 py-1">
          <OwnedMachines {...{ user, tenant, machines }} />
        </div>
      )}
    </li>
  );
}

/** The controller has an e-mail address only from a directory or a link. It stores none from a login. */
function UserDetails({ user: { identity, groups, lastLoginAt } }: Pick<UserRowProps, "user">) {
  const now = useMinute();
  const facts = [
    identity?.externalName,
    groups?.length && `${groups.length === 1 ? "group" : "groups"} ${groups.join(", ")}`,
    groups && (lastLoginAt ? `last login ${moment(lastLoginAt, now)}` : "no login on record"),
  ].filter(Boolean);
  return facts.length > 0 && <p className="-mt-2 pb-2 pl-8.5 text-xs text-muted wrap-anywhere">{facts.join(" · ")}</p>;
}

export function OwnedMachines({ user, tenant, machines }: Pick<UserRowProps, "user" | "tenant" | "machines">) {
  const sorted = machines.toSorted((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  return (
    <ul aria-label={`Machines of ${user.name}`}>
      {sorted.slice(0, MACHINES_SHOWN).map(({ id, name, network, condition, node }) => (
        <li key={id} className="flex min-h-7 flex-wrap items-center gap-x-2.5 touch:min-h-11">
          <StateMark tone={condition.tone} />
          <a href={routeHref(tenant, network, name)} className="font-medium wrap-anywhere text-accent hover:underline">
            {name}
          </a>
          <span className={`mr-auto text-xs ${TONE_TEXT[condition.tone]}`}>{condition.text}</span>
          {node && <KeyExpiry node={node} />}
        </li>
      ))}
      {machines.length > MACHINES_SHOWN && (
        <li className="flex py-1">
          <SectionLink href={shownHref(tenant, { filter: `owner ${user.name}` })}>
            Show all {count(machines.length)}
          </SectionLink>
        </li>
      )}
    </ul>
  );
}
