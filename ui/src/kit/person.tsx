import { personName } from "../lib/format";

/** A user's initials. */
export function Avatar({ login, displayName }: { login: string; displayName?: string | undefined }) {
  const initials = (displayName || personName(login))
    .split(" ", 2)
    .map((word) => [...word][0])
    .join("");
  return (
    <span
      aria-hidden="true"
      data-initials={initials}
      className="grid size-6 shrink-0 place-items-center rounded-full bg-wash text-[0.625rem] font-semibold text-accent uppercase before:content-[attr(data-initials)]"
    />
  );
}

/** A user's initials and name. The tooltip has the login name, which filters and rules take. */
export const Person = ({ login }: { login: string }) => (
  <span title={login} className="flex min-w-0 items-center gap-2">
    <Avatar login={login} />
    <span className="truncate">{personName(login)}</span>
  </span>
);
