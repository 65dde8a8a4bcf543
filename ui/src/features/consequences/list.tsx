import type { Node } from "../../api/types";
import { ProblemBox } from "../../kit/problem";
import { plural } from "../../lib/format";
import { type Subject, useConsequences } from "./api";
import { consequenceSentences, ofDisabling, revocable } from "./model";

interface Props {
  of: Subject;
  /** The user is disabled instead of deleted. */
  isDisabling?: boolean;
  /** For a user or an API key: offers to revoke what it created, with `deleteWithCreated`. */
  revoke?: { checked: boolean; onChange: (checked: boolean) => void };
}

/** What a deletion affects. An error here does not block the dialog: a lost machine has to be locked out in any case. */
export function Consequences({ of, isDisabling = false, revoke }: Props) {
  const { data, error, refetch } = useConsequences(of);
  if (error) return <ProblemBox error={error} onRetry={() => void refetch()} />;
  if (!data) return <p className="text-muted">Checking what this affects…</p>;
  const sentences = [
    ...consequenceSentences(isDisabling ? ofDisabling(data.items) : data.items),
    ...(data.omitted > 0 ? [`Not listed: ${plural(data.omitted, "more resource")}.`] : []),
    ...(data.incomplete ? ["The audit record is incomplete, so this account may have created more."] : []),
  ];
  if (sentences.length === 0) return null;
  return (
    <>
      <ul aria-label="Consequences" className="grid gap-1.5 wrap-anywhere text-warn">
        {sentences.map((sentence) => (
          <li key={sentence}>{sentence}</li>
        ))}
      </ul>
      {revoke && revocable(data.items).length > 0 && (
        <label className="flex items-center gap-2 touch:min-h-11">
          <input type="checkbox" checked={revoke.checked} onChange={(event) => revoke.onChange(event.target.checked)} />
          Also delete these users, API keys and tokens, and disable these machines
        </label>
      )}
    </>
  );
}

/** The locked machines that would refuse a new key or address of the node. */
export function LockConsequences({ node }: { node: Node }) {
  return <Consequences of={{ tenantId: node.tenantId, nodes: [node.id], disable: false, changeIdentity: true }} />;
}
