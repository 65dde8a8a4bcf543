import type { FlowCoverage } from "../../gen/cvlan/v1/flow";
import { Icon } from "../../kit/icon";
import { timeFull, withLocalTimes } from "../../lib/format";
import { startsText, withoutStartGaps } from "./model";

interface CoverageProps {
  of: FlowCoverage | undefined;
  /** Shows all sentences, because a decision depends on them. */
  open?: boolean;
  className?: string;
}

/** What a response could not observe. The first sentence is always visible. */
export function Coverage({ of, open = false, className = "" }: CoverageProps) {
  if (!of) return null;

  const [first, ...others] = new Set(withoutStartGaps(of).warnings.map(withLocalTimes));
  const starts = startsText(of.starts);
  const isFull = !first && !starts;
  const period = `${timeFull(of.since)} to ${timeFull(of.until)}`;
  return (
    <details
      open={open && others.length > 0}
      className={`group bg-ground px-4 text-sm text-muted wrap-anywhere ${className}`}
    >
      <summary className="flex list-none items-start gap-2 py-2 focus-visible:-outline-offset-2 touch:py-2.5">
        <Icon name={isFull ? "check" : "info"} className={`mt-0.5 ${isFull && !first ? "text-ok" : ""}`} />
        <span className="min-w-0 flex-1">
          {(first || isFull) && (
            <span className="block">
              <span className="font-medium text-text">{first ? "Partial coverage: " : "Full coverage: "}</span>
              {first ?? "no records are known to be missing"}
            </span>
          )}
          {starts}
        </span>
        {others.length > 0 && <span className="shrink-0 group-open:invisible">{others.length} more</span>}
        <Icon name="chevron" className="mt-0.5 group-open:rotate-90" />
      </summary>
      <ul className="grid gap-1 pb-2 pl-6">
        {others.map((warning) => (
          <li key={warning}>{warning}</li>
        ))}
        <li>Period: {period}</li>
      </ul>
    </details>
  );
}
