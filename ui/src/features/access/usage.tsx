import type { RuleUsage } from "../../gen/cvlan/v1/flow";
import { moment } from "../../lib/format";
import { useMinute } from "../../lib/hooks";

/** A rule's last use. The controller's sentence explains why it has none. */
export function LastUse({ usage: { state, lastUsedAt, detail } }: { usage: RuleUsage }) {
  const now = useMinute();
  return (
    <span title={detail} className={`block text-xs ${state === "unused" ? "text-warn" : "text-muted"}`}>
      {lastUsedAt
        ? `Last used ${moment(lastUsedAt, now)}`
        : `${state === "unused" ? "Unused" : "Use unknown"}: ${detail}`}
    </span>
  );
}
