/** The policy's `autoApprovers`: the machines whose advertised routes need no approval. */
import type { Policy } from "../../gen/cvlan/v1/policy";

export function AutoApproverList({ policy }: { policy: Policy }) {
  if (!policy.autoApprovers) return null;
  return (
    <section aria-label="Automatic approval" className="card px-4 py-3">
      <p className="text-muted">
        These routes are approved as soon as a matching machine advertises them. Edit them with{" "}
        <code className="mono">cvlanctl policy apply</code>.
      </p>
      <ul>
        {policy.autoApprovers.items.map(({ name, approvers }) => (
          <li key={name} className="py-1 wrap-anywhere">
            <strong className="font-semibold">{name}</strong> <span className="text-muted">advertised by</span>{" "}
            {approvers.join(", ")}
          </li>
        ))}
      </ul>
    </section>
  );
}
