/** The boxes of the network diagram. Vrouters and machines link to the simulation of their failure. */
import type { ReactNode } from "react";
import type { Cvlan } from "../../api/types";
import { StateShape, type Tone } from "../../kit/state";
import { cutMiddle, isolate, plural } from "../../lib/format";
import { HOP_TONES, type Hop, summarizeHop } from "./hops";
import { BOX_HEIGHT, distinctHops, type Layout, NETWORK_HEIGHT, type Spot } from "./layout";
import type { Path } from "./path";

/** A generous estimate of a character's width, in pixels. */
const TITLE_LETTER = 7.4;
const TEXT_LETTER = 6;
const PADDING = 13;
const MARK = 18;

interface BoxProps {
  spot: Spot;
  width: number;
  title: string;
  text: string;
  /** Adds a state mark. */
  tone?: Tone | undefined;
}

const cutEnd = (text: string, most: number) => (text.length > most ? `${text.slice(0, Math.max(1, most - 1))}…` : text);

function Box({ spot, width, title, text, tone }: BoxProps) {
  const left = PADDING + (tone ? MARK : 0);
  const space = width - left - PADDING / 2;
  const isBad = tone === "bad";
  return (
    <g transform={`translate(${spot.x} ${spot.y - BOX_HEIGHT / 2})`}>
      <title>{[title, text].filter(Boolean).join(": ")}</title>
      <rect
        width={width}
        height={BOX_HEIGHT}
        rx="8"
        className={`group-hover:stroke-accent group-focus-visible:stroke-accent group-focus-visible:stroke-3 ${isBad ? "fill-bad-wash stroke-bad/60" : "fill-panel stroke-edge/60"}`}
      />
      {tone && (
        <g transform={`translate(${PADDING - 3} 10)`}>
          <StateShape tone={tone} />
        </g>
      )}
      {/* A nested SVG clips text that is wider than estimated. */}
      <svg x={left} width={space} height={BOX_HEIGHT} aria-hidden="true">
        <text y={text ? 20 : 27} className="fill-text text-sm font-semibold">
          {isolate(cutMiddle(title, Math.floor(space / TITLE_LETTER)))}
        </text>
        <text y="36" className={`text-xs ${isBad ? "fill-bad" : "fill-muted"}`}>
          {isolate(cutEnd(text, Math.floor(space / TEXT_LETTER)))}
        </text>
      </svg>
    </g>
  );
}

/** The far end of a path: the devices, or a remote subnet. */
function End({ path, spot, width }: { path: Path; spot: Spot; width: number }) {
  const { tone, end, target, offer } = path;
  const states: Readonly<Partial<Record<Tone, string>>> = {
    ...{ bad: "unreachable", off: "disabled", wait: offer ? "awaiting approval" : "not connected yet" },
  };
  const text = states[tone] ?? (target === end ? "" : target);
  return <Box {...{ spot, width, text }} title={end} tone={states[tone] ? tone : undefined} />;
}

interface BoxesProps {
  cvlan: Cvlan;
  layout: Layout;
  ingress: readonly Path[];
  egress: readonly Path[];
  /** All egress paths, including those that the diagram omits. */
  all: readonly Path[];
  failedKey: string;
  hrefOf: (key: string) => string;
}

export function Boxes({ cvlan, layout, ingress, egress, all, failedKey, hrefOf }: BoxesProps): ReactNode {
  const { boxWidth: width, devices, vrouters, network, routers, targets } = layout;
  const ends = (paths: readonly Path[], spots: readonly Spot[]) =>
    paths.map((path) => {
      const spot = spots.find(({ key }) => key === path.key);
      return spot && <End key={path.key} {...{ path, spot, width }} />;
    });
  const links = (paths: readonly Path[], spots: readonly Spot[], of: readonly Path[]) =>
    distinctHops(paths).map((hop) => {
      const spot = spots.find(({ key }) => key === hop.key);
      const parts = of.flatMap(({ hops }) => hops).filter(({ key }) => key === hop.key);
      const isSelected = hop.key === failedKey;
      return spot && <HopLink key={hop.key} {...{ hop, parts, spot, width, isSelected }} href={hrefOf(hop.key)} />;
    });
  return (
    <>
      {ends(ingress, devices)}
      {links(ingress, vrouters, ingress)}
      {network.map((spot) => (
        <Network key="network" {...{ cvlan, spot, width }} />
      ))}
      {links(egress, routers, all)}
      {ends(egress, targets)}
    </>
  );
}

interface LinkProps {
  hop: Hop;
  /** The hop's entry in each of its paths. */
  parts: readonly Hop[];
  spot: Spot;
  width: number;
  isSelected: boolean;
  href: string;
}

function HopLink({ hop, parts, spot, width, isSelected, href }: LinkProps) {
  const { hopState, text } = summarizeHop(parts) ?? hop;
  return (
    <a
      href={href}
      className="group outline-none"
      aria-label={`${hop.name} ${text}: simulate a failure`}
      aria-current={isSelected || undefined}
    >
      {isSelected && (
        <rect
          x={spot.x - 4}
          y={spot.y - BOX_HEIGHT / 2 - 4}
          width={width + 8}
          height={BOX_HEIGHT + 8}
          rx="11"
          fill="none"
          className="stroke-accent"
          strokeWidth="2"
        />
      )}
      <Box {...{ spot, width, text }} title={hop.name} tone={HOP_TONES[hopState]} />
    </a>
  );
}

function Network({ cvlan, spot, width }: { cvlan: Cvlan; spot: Spot; width: number }) {
  const { name, nodeCount, ipv4Cidr, ipv6Cidr } = cvlan;
  return (
    <g transform={`translate(${spot.x} ${spot.y - NETWORK_HEIGHT / 2})`} textAnchor="middle">
      <rect width={width} height={NETWORK_HEIGHT} rx="14" className="fill-wash stroke-accent/40" />
      <text x={width / 2} y="35" className="fill-text text-base font-semibold">
        {cutMiddle(name, Math.floor((width - 2 * PADDING) / 8))}
      </text>
      <text x={width / 2} y="55" className="num fill-muted text-xs">
        {plural(nodeCount, "machine")}
      </text>
      <text x={width / 2} y="73" className="fill-muted font-mono text-2xs">
        {ipv4Cidr || ipv6Cidr}
      </text>
    </g>
  );
}
