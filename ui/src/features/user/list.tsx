import { useState } from "react";
import type { Tenant, User } from "../../api/types";
import { Button, IconButton } from "../../kit/button";
import { dialogOpen } from "../../kit/open";
import { Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { count, timeFull } from "../../lib/format";
import { useUsers } from "./api";
import { type UserAction, UserDialog } from "./dialogs";
import { mayManageUsers, mayReadUsers } from "./model";

/** A longer list has a search field. */
const FIND_ABOVE = 10;
/** Maximum number of rendered rows. */
const SHOWN = 50;

const action = (what: UserAction) => dialogOpen((close) => <UserDialog action={what} onClose={close} />);

interface UserListProps {
  me: User;
  /** Undefined for cluster-wide users. */
  tenant?: Tenant;
}

/** Renders nothing if the role cannot view users. */
export function UserList({ me, tenant }: UserListProps) {
  const tenantId = tenant?.id ?? "";
  const mayRead = mayReadUsers(me, tenantId);
  const mayWrite = mayManageUsers(me, tenantId);
  const { data, error, refetch } = useUsers(tenantId, mayRead);
  const [text, setText] = useState("");
  if (!mayRead) return null;
  const all = data?.items ?? [];
  const found = all
    .filter(({ name, role }) => `${name} ${role}`.includes(text.trim().toLowerCase()))
    .toSorted((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  return (
    <section aria-label={tenant ? "Users" : "Cluster-wide users"}>
      <div className="flex min-h-7.5 items-center gap-2 border-b">
        <h2 className="label">{tenant ? `Users of ${tenant.slug}` : "Cluster-wide users"}</h2>
        <span className="num text-xs text-muted">{all.length > 0 && count(all.length)}</span>
        {mayWrite && (
          <Button
            variant="quiet"
            icon="plus"
            className="-mr-1 ml-auto text-xs"
            onClick={() => action({ what: "create", tenant })}
          >
            New user
          </Button>
        )}
      </div>
      {!data && !error && <Skeleton rows={2} />}
      {!data && <ProblemBox error={error} onRetry={() => void refetch()} />}
      {data && all.length === 0 && <p className="py-2 text-muted">No users yet. Superadmins manage this tenant.</p>}
      {(all.length > FIND_ABOVE || text) && (
        <input
          type="search"
          aria-label="Find a user"
          placeholder="Find by name or role…"
          className="input my-1.5 h-7.5"
          value={text}
          onChange={(event) => setText(event.target.value)}
        />
      )}
      <ul className="divide-y divide-line/60">
        {found.slice(0, SHOWN).map((user) => (
          <UserRow key={user.id} user={user} own={user.id === me.id} mayWrite={mayWrite} />
        ))}
      </ul>
      {found.length > SHOWN && (
        <p className="py-2 text-xs text-muted">{count(found.length - SHOWN)} more. Search by name to find them.</p>
      )}
      {text && found.length === 0 && <p className="py-2 text-muted">No user matches.</p>}
    </section>
  );
}

interface UserRowProps {
  user: User;
  own: boolean;
  mayWrite: boolean;
}

function UserRow({ user, own, mayWrite }: UserRowProps) {
  const { name, role, createdAt } = user;
  return (
    <li className="flex min-h-8 items-center gap-2.5 touch:min-h-11 phone:py-1">
      <span className="flex min-w-0 flex-1 items-baseline gap-2.5 phone:flex-wrap phone:gap-y-0">
        <span className="line min-w-0 flex-1 phone:flex-none phone:basis-full">
          <span className="font-medium" title={`Since ${timeFull(createdAt)}`}>
            {name}
          </span>
          {own && <span className="ml-2 text-2xs text-muted">you</span>}
        </span>
        <span className="w-22 shrink-0 text-muted phone:w-auto phone:text-xs">{role}</span>
      </span>
      {mayWrite && (
        <span className="flex shrink-0">
          <IconButton
            icon="shield"
            label={`Change the role of ${name}`}
            onClick={() => action({ what: "role", user, own })}
          />
          <IconButton
            icon="key"
            label={own ? "Change your password" : `New password for ${name}`}
            onClick={() => action(own ? { what: "own-password" } : { what: "password", user })}
          />
          <IconButton icon="trash" label={`Delete ${name}`} onClick={() => action({ what: "delete", user, own })} />
        </span>
      )}
    </li>
  );
}
