/** Users by their stored names. A user could choose a colleague's display name, so the login name always stands beside it. */
import type { User } from "../api/types";
import { isolate } from "../lib/format";
import { storeCreate, useStore } from "../lib/store";

/** A longer name would push a row's other content off the screen of a phone. */
const DISPLAY_NAME_MAX = 48;

type Named = Pick<User, "name" | "displayName">;

/** The display name, or else the login name. */
export function userTitle({ name, displayName }: Named): string {
  if (!displayName) return name;
  const characters = [...displayName];
  return characters.length > DISPLAY_NAME_MAX ? `${characters.slice(0, DISPLAY_NAME_MAX).join("")}…` : displayName;
}

/** Ann Meier (ann.adler), or only the login name. */
export const userText = (user: Named) => (user.displayName ? `${isolate(userTitle(user))} (${user.name})` : user.name);

export interface DisplayNames {
  byId: ReadonlyMap<string, string>;
  /** Only for the open tenant: other tenants may have the same login names. */
  byLogin: ReadonlyMap<string, string>;
}

export const NO_NAMES: DisplayNames = { byId: new Map(), byLogin: new Map() };

/** Empty for a role that may not list users. features/user/names.ts fills it. */
export const displayNames = storeCreate(NO_NAMES);

/** Finds a user's display name. A record of the past passes the id, because another user may have the login name now. */
export type UserFinder = (login: string, id?: string) => Named;

export function useUserFinder(): UserFinder {
  const { byId, byLogin } = useStore(displayNames, (names) => names);
  return (name, id) => ({ name, displayName: id ? byId.get(id) : byLogin.get(name) });
}

interface PersonProps {
  login: string;
  id?: string | undefined;
}

/** A user in a line of text. */
export function UserName({ login, id }: PersonProps) {
  const user = useUserFinder()(login, id);
  return (
    <>
      <bdi>{userTitle(user)}</bdi>
      {user.displayName && <span className="font-normal text-muted"> ({login})</span>}
    </>
  );
}

/** A user's initials. */
export function Avatar({ login, displayName }: { login: string; displayName?: string | undefined }) {
  const initials = (displayName?.split(" ", 2) ?? login.split(".", 2)).map((word) => [...word][0]).join("");
  return (
    <span
      aria-hidden="true"
      data-initials={initials}
      className="grid size-6 shrink-0 place-items-center rounded-full bg-wash text-[0.625rem] font-semibold text-accent uppercase before:content-[attr(data-initials)]"
    />
  );
}

/** A user in a cell of a table. */
export function Person({ name, displayName }: Named) {
  return (
    <span title={userText({ name, displayName })} className="flex min-w-0 items-center gap-2">
      <Avatar login={name} displayName={displayName} />
      <span className="min-w-0">
        <bdi className="block truncate text-left">{displayName || name}</bdi>
        {displayName && <span className="block truncate text-xs text-muted">{name}</span>}
      </span>
    </span>
  );
}
