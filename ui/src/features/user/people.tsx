import { useState } from "react";
import type { Tenant, User } from "../../api/types";
import { Button, IconButton } from "../../kit/button";
import { dialogOpen } from "../../kit/open";
import { Waiting } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { count, timeFull } from "../../lib/format";
import { useUsers } from "./api";
import { type UserAsk, UserDialog } from "./dialogs";
import { mayManagePeople, mayReadPeople } from "./model";

/** A longer list has a field to search it. */
const FIND_ABOVE = 10;
/** Lines drawn. A search finds the others. */
const SHOWN = 50;

const ask = (what: UserAsk) => dialogOpen((close) => <UserDialog ask={what} onClose={close} />);

interface PeopleProps {
  /** The user who is logged in. */
  me: User;
  /** Undefined: the users of the whole cluster. */
  tenant?: Tenant;
}

/** The users who may log in, with their roles. Nothing for a user whose role may not see them. */
export function People({ me, tenant }: PeopleProps) {
  const tenantId = tenant?.id ?? "";
  const mayRead = mayReadPeople(me, tenantId);
  const mayWrite = mayManagePeople(me, tenantId);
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
            look="quiet"
            icon="plus"
            className="-mr-1 ml-auto text-xs"
            onClick={() => ask({ what: "create", tenant })}
          >
            New user
          </Button>
        )}
      </div>
      {!data && !error && <Waiting rows={2} />}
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
          <Person key={user.id} user={user} own={user.id === me.id} mayWrite={mayWrite} />
        ))}
      </ul>
      {found.length > SHOWN && (
        <p className="py-2 text-xs text-muted">{count(found.length - SHOWN)} more. Search by name to find them.</p>
      )}
      {text && found.length === 0 && <p className="py-2 text-muted">No user matches.</p>}
    </section>
  );
}

interface PersonProps {
  user: User;
  /** It is the user who is logged in. */
  own: boolean;
  mayWrite: boolean;
}

function Person({ user, own, mayWrite }: PersonProps) {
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
            onClick={() => ask({ what: "role", user, own })}
          />
          <IconButton
            icon="key"
            label={own ? "Change your password" : `New password for ${name}`}
            onClick={() => ask(own ? { what: "own-password" } : { what: "password", user })}
          />
          <IconButton icon="trash" label={`Delete ${name}`} onClick={() => ask({ what: "delete", user, own })} />
        </span>
      )}
    </li>
  );
}
