import type { RuleUsage } from "../../gen/cvlan/v1/flow";
import { moment } from "../../lib/format";
import { useMinute } from "../../lib/hooks";

/** A rule's last use. The controller's sentence explains why it has none, and the controller decides whether to review the rule. */
export function LastUse({ usage }: { usage: RuleUsage }) {
  const { state, lastUsedAt, detail, needsReview, tooEarly } = usage;
  const now = useMinute();
  const label = needsReview ? "Unused: " : tooEarly || state === "unknown" ? "Use unknown: " : "";
  return (
    <span title={detail} className={`block text-xs first-letter:uppercase ${needsReview ? "text-warn" : "text-muted"}`}>
      {lastUsedAt ? `Last used ${moment(lastUsedAt, now)}` : `${label}${detail}`}
    </span>
  );
}
