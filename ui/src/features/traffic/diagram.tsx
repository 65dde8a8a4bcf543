/** Draws who connects to whom. Each box and line is a link that narrows the page's filter to it. */
import { type ComponentProps, useMemo, useRef, useState } from "react";
import type { FlowEdge } from "../../gen/cvlan/v1/flow";
import { type IconName, IconShape } from "../../kit/icon";
import { cutMiddle, personName } from "../../lib/format";
import { useSize } from "../../lib/hooks";
import { wordsOf } from "../access/words";
import { type Box, type Line, layoutOf } from "./layout";
import { edgeText, type FlowFilter, isDenied, portsText } from "./model";

/** Widths in pixels, and the number of characters and ports that fit into them. */
const WIDE = { box: 200, characters: 19, hasIcon: true, label: 160, ports: 2, lane: 26, arrow: 26 };
const NARROW = { box: 96, characters: 11, hasIcon: false, label: 92, ports: 1, lane: 32, arrow: 12 };
const WIDE_FROM = 720;
type Sizes = typeof WIDE & { width: number };

const LABEL_CHARACTER_WIDTH = 6.1;

const KINDS: Readonly<Record<string, readonly [IconName, string]>> = {
  tag: ["tag", "tag"],
  group: ["users", "group"],
  user: ["user", "user"],
  node: ["machines", "machine"],
  internet: ["globe", "via exit node"],
};

type Target = Partial<Pick<FlowEdge, "from" | "to" | "verdict">>;

const covers = (target: Target, edge: FlowEdge) =>
  Object.entries(target).every(([name, value]) => edge[name as keyof Target] === value);

interface DiagramProps {
  edges: readonly FlowEdge[];
  href: (change: Partial<FlowFilter>) => string;
}

export function TrafficDiagram({ edges, href }: DiagramProps) {
  const ruler = useRef<HTMLDivElement>(null);
  const { width } = useSize(ruler);
  const sizes = { ...(width < WIDE_FROM ? NARROW : WIDE), width };
  const { height, sources, destinations, lines } = useMemo(() => layoutOf(edges, sizes.lane), [edges, sizes.lane]);

  const [pointed, setPointed] = useState<Target>();
  const lit = edges.filter((edge) => pointed && covers(pointed, edge));
  const linkTo = (target: Target) => ({
    href: href(target),
    className: "group outline-none",
    // The narrowed diagram is shorter, and could end above the visible part of the page.
    onClick: () => ruler.current?.scrollIntoView({ block: "nearest" }),
    onPointerEnter: () => setPointed(target),
    onPointerLeave: () => setPointed(undefined),
    onFocus: () => setPointed(target),
    onBlur: () => setPointed(undefined),
  });
  const drawBox = (box: Box) => (
    <BoxLink
      key={box.selector}
      {...{ box, sizes }}
      link={linkTo({ [box.side]: box.selector })}
      isLit={lit.some((edge) => edge[box.side] === box.selector)}
    />
  );
  const drawLine = (line: Line) => {
    const { from, to, verdict } = line.edge;
    const emphasis = lit.length === 0 ? "plain" : lit.includes(line.edge) ? "lit" : "faded";
    return (
      <LineLink key={`${from} ${to} ${verdict}`} {...{ line, sizes, emphasis }} link={linkTo({ from, to, verdict })} />
    );
  };
  return (
    <div>
      <div ref={ruler} className="scroll-mt-48" />
      {/* biome-ignore lint/a11y/useSemanticElements: SVG has no fieldset */}
      <svg role="group" aria-label="Traffic diagram" width="100%" height={height} className="overflow-visible">
        {sources.map(drawBox)}
        {lines.map(drawLine)}
        {destinations.map(drawBox)}
      </svg>
    </div>
  );
}

interface PartProps {
  sizes: Sizes;
  link: ComponentProps<"a">;
}

const FOCUS_RING = "group-focus-visible:stroke-accent group-focus-visible:stroke-3";

function BoxLink({ box, sizes, link, isLit }: PartProps & { box: Box; isLit: boolean }) {
  const [icon, kind] = KINDS[box.selector.split(":")[0] ?? ""] ?? ["networks", "subnet"];
  const name = box.selector.replace(/^[a-z]+:/, "");
  const label = `Traffic ${box.side} ${wordsOf(box.selector)}`;
  const textX = sizes.hasIcon ? 42 : 7;
  return (
    <a {...link}>
      <title>{label}</title>
      <g transform={`translate(${box.side === "from" ? 0 : sizes.width - sizes.box} ${box.top + box.height / 2})`}>
        <rect
          y={-box.height / 2}
          width={sizes.box}
          height={box.height}
          rx="8"
          className={`${isLit ? "fill-wash stroke-accent" : "fill-ground stroke-edge/55"} ${FOCUS_RING}`}
        />
        {sizes.hasIcon && (
          <g transform="translate(12 -10) scale(1.25)" className="text-accent">
            <IconShape name={icon} />
          </g>
        )}
        <text x={textX} y="-2" className={`fill-text font-semibold ${sizes.hasIcon ? "text-sm" : "text-xs"}`}>
          {cutMiddle(kind === "user" ? personName(name) : name, sizes.characters)}
        </text>
        <text x={textX} y="12" className="fill-muted text-2xs">
          {kind}
        </text>
      </g>
    </a>
  );
}

const OPACITIES = {
  allowed: { plain: 0.68, lit: 1, faded: 0.1 },
  denied: { plain: 0.9, lit: 1, faded: 0.15 },
};

function LineLink({ line, sizes, link, emphasis }: PartProps & { line: Line; emphasis: "plain" | "lit" | "faded" }) {
  const { edge, fromY, toY, thickness } = line;
  const denied = isDenied(edge);
  const text = portsText(edge, sizes.ports);
  const end = sizes.width - sizes.box;
  const labelWidth = Math.min(sizes.label, text.length * LABEL_CHARACTER_WIDTH + 16);
  const labelX = end - sizes.arrow - labelWidth;
  const curveEnd = end - sizes.arrow - sizes.label;
  const bend = (sizes.box + curveEnd) / 2;
  const path = `M${sizes.box} ${fromY}C${bend} ${fromY} ${bend} ${toY} ${curveEnd} ${toY}H${labelX + 4}`;
  return (
    <a {...link}>
      <title>{edgeText(edge)}</title>
      <g fill="none" className={denied ? "stroke-bad" : "stroke-accent"}>
        <path d={path} stroke="transparent" strokeWidth="12" />
        <path
          d={path}
          strokeWidth={thickness}
          strokeDasharray={denied ? DASHES : undefined}
          opacity={OPACITIES[denied ? "denied" : "allowed"][emphasis]}
        />
        <LineEnd x={end} y={toY} length={sizes.arrow} denied={denied} />
      </g>
      <rect
        x={labelX}
        y={toY - 10}
        width={labelWidth}
        height="20"
        rx="10"
        className={`${denied ? "fill-bad-wash stroke-bad/60" : "fill-panel stroke-accent/60"} ${FOCUS_RING}`}
      />
      <text
        x={labelX + labelWidth / 2}
        y={toY + 4}
        textAnchor="middle"
        className={`text-2xs font-medium ${denied ? "fill-bad" : "fill-text"}`}
      >
        {text}
      </text>
    </a>
  );
}

const DASHES = "6 4";

/** An arrow, or a cross for denied traffic. */
function LineEnd({ x, y, length, denied }: { x: number; y: number; length: number; denied: boolean }) {
  const cross = `M${x - length / 2 - 3.5} ${y - 3.5}l7 7m0-7-7 7`;
  const arrow = `M${x - length} ${y}H${x - 2}m-4-4 4 4-4 4`;
  return <path d={denied ? cross : arrow} strokeWidth="1.6" strokeLinecap="round" strokeLinejoin="round" />;
}

export function LegendEntry({ denied = false }: { denied?: boolean }) {
  return (
    <span className="flex items-center gap-1.5">
      <svg width="30" height="12" fill="none" aria-hidden="true" className={denied ? "stroke-bad" : "stroke-accent"}>
        <path d="M0 6h18" strokeWidth="1.6" strokeDasharray={denied ? DASHES : undefined} />
        <LineEnd x={30} y={6} length={12} denied={denied} />
      </svg>
      {denied ? "denied" : "allowed"}
    </span>
  );
}
