import type { Policy } from "../../gen/cvlan/v1/policy";
import { either, wordsOf } from "./words";

/** The policy's `tagOwners`. Edits in the web UI omit the section, so the controller keeps it. */
export function TagOwners({ policy }: { policy: Policy }) {
  const items = policy.tagOwners?.items ?? [];
  if (items.length === 0) return null;
  return (
    <section aria-label="Tag owners">
      <div className="flex flex-wrap items-baseline gap-x-2 border-b border-line/60 bg-ground px-4 py-1.5">
        <h2 className="text-xs font-semibold">Tag owners</h2>
        <span className="text-xs text-muted">
          Who may give a tag to their own machines. Change them with cvlanctl policy apply.
        </span>
      </div>
      <ul>
        {items.map(({ name, owners = [] }) => (
          <li key={name} className="border-b border-line/60 px-4 py-2.5 wrap-anywhere">
            <span className="text-muted">tag</span> <strong className="font-semibold">{name}</strong>{" "}
            <span className="text-muted">may be used by</span>{" "}
            {either(
              owners.map((owner) => (owner === "any" ? "all users" : wordsOf(owner))),
              "and",
            ) || "administrators only"}
          </li>
        ))}
      </ul>
    </section>
  );
}
