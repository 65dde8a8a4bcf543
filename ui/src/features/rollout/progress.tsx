import type { Rollout } from "../../gen/cvlan/v1/rollout";
import { type NodeState, progressText, segmentsOf } from "./model";

const FILLS: Readonly<Record<NodeState, string>> = {
  updated: "fill-glow",
  failed: "fill-bad",
  updating: "fill-accent",
  pending: "fill-line",
  skipped: "fill-edge",
};

/** An SVG, because the content security policy forbids inline styles. The text below it has the same numbers. */
export function Progress({ rollout }: { rollout: Rollout }) {
  return (
    <div className="grid min-w-0 gap-1">
      <svg className="h-2 w-full rounded-full bg-raised" aria-hidden="true">
        {segmentsOf(rollout).map(({ state, start, width }) => (
          <rect key={state} x={`${start}%`} width={`${width}%`} height="100%" className={FILLS[state]} />
        ))}
      </svg>
      <p className="num text-xs text-muted">{progressText(rollout)}</p>
    </div>
  );
}
