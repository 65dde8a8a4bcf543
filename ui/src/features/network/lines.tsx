/** The lines of the network diagram. Each state has its own pattern, and a cross marks a failure. */
import type { ReactNode } from "react";
import type { Hop, HopState } from "./hops";
import { distinctHops, type Layout, type Spot } from "./layout";
import type { Path } from "./path";

interface Style {
  className: string;
  strokeWidth: number;
  strokeDasharray?: string;
}

const ACTIVE: Style = { className: "stroke-glow", strokeWidth: 2.5 };
const PENDING: Style = { className: "stroke-accent", strokeWidth: 1.75, strokeDasharray: "1 5" };
const STANDBY: Style = { ...PENDING, className: "stroke-edge" };
const BROKEN: Style = { className: "stroke-bad", strokeWidth: 2, strokeDasharray: "7 5" };

const STYLES: Readonly<Record<HopState, Style>> = {
  ...{
    active: ACTIVE,
    standby: STANDBY,
    off: STANDBY,
    pending: PENDING,
    advertised: PENDING,
    broken: BROKEN,
    unready: BROKEN,
  },
};

const isCut = (hopState: HopState) => STYLES[hopState] === BROKEN;
const CROSS = "M-4-4 4 4M4-4-4 4";

interface Line {
  key: string;
  from: Spot | undefined;
  to: Spot | undefined;
  hopState: HopState;
}

interface LinesProps {
  layout: Layout;
  ingress: readonly Path[];
  egress: readonly Path[];
  /** All egress paths, including those that the diagram omits. */
  all: readonly Path[];
}

/** The line to a hop with several paths shows the best state. */
const isBetter = (one: HopState, other: HopState) => one === "active" || (isCut(one) && other !== "active");

function linesOf({ layout, ingress, egress, all }: LinesProps): Line[] {
  const { devices, vrouters, network, routers, targets } = layout;
  const at = (spots: readonly Spot[], key: string) => spots.find((spot) => spot.key === key);
  const into = ingress.flatMap((path) =>
    path.hops.flatMap(({ key, hopState }): Line[] => [
      { key: `in ${key}`, from: at(devices, path.key), to: at(vrouters, key), hopState },
      { key: `on ${key}`, from: at(vrouters, key), to: network[0], hopState },
    ]),
  );
  const parts = all.flatMap(({ hops }) => hops);
  const hopStateOf = ({ key, hopState }: Hop) =>
    parts
      .filter((each) => each.key === key)
      .reduce((best, each) => (isBetter(each.hopState, best) ? each.hopState : best), hopState);
  return [
    ...into,
    ...distinctHops(egress).map((hop): Line => {
      return { key: `to ${hop.key}`, from: network[0], to: at(routers, hop.key), hopState: hopStateOf(hop) };
    }),
    ...egress.flatMap((path) =>
      path.hops.map(({ key, hopState }): Line => {
        return { key: `${key} ${path.key}`, from: at(routers, key), to: at(targets, path.key), hopState };
      }),
    ),
  ];
}

/** Active lines are drawn on top. */
export function Lines(props: LinesProps): ReactNode {
  const { boxWidth } = props.layout;
  const rank = ({ hopState }: Line) => (hopState === "active" ? 2 : Number(isCut(hopState)));
  const lines = linesOf(props).sort((a, b) => rank(a) - rank(b));
  return (
    <g fill="none" strokeLinecap="round">
      {lines.map(({ key, from, to, hopState }) => {
        if (!from || !to) return null;
        const [start, end] = [from.x + boxWidth, to.x];
        const middle = (start + end) / 2;
        return (
          <g key={key}>
            <path
              d={`M${start} ${from.y}C${middle} ${from.y} ${middle} ${to.y} ${end} ${to.y}`}
              {...STYLES[hopState]}
            />
            {isCut(hopState) && <Cross x={middle} y={(from.y + to.y) / 2} />}
          </g>
        );
      })}
    </g>
  );
}

/** The outline separates the cross from the line. */
const Cross = ({ x, y }: { x: number; y: number }) => (
  <g transform={`translate(${x} ${y})`} strokeLinecap="round">
    <path d={CROSS} className="stroke-panel" strokeWidth="7" />
    <path d={CROSS} className="stroke-bad" strokeWidth="2" />
  </g>
);

export const LineKey = ({ hopState, children }: { hopState: HopState; children: ReactNode }) => (
  <span className="flex items-center gap-2">
    <svg viewBox="0 0 32 10" className="h-2.5 w-8" fill="none" aria-hidden="true">
      <path d="M1 5h30" strokeLinecap="round" {...STYLES[hopState]} />
      {isCut(hopState) && <Cross x={16} y={5} />}
    </svg>
    {children}
  </span>
);
