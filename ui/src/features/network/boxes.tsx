/** The boxes of a network's picture. Those of vrouters and machines lead to what happens if they fail. */
import type { ReactNode } from "react";
import type { Cvlan } from "../../api/types";
import { StateShape, type Tone } from "../../kit/state";
import { cutMiddle, isolate, plural } from "../../lib/format";
import { type Carrier, carrierSummary, DUTY_TONES } from "./carriers";
import { BOX_HEIGHT, carriersAll, type Layout, NETWORK_HEIGHT, type Spot } from "./layout";
import type { Way } from "./way";

/** Pixels of a letter, a little more than most have. */
const TITLE_LETTER = 7.4;
const TEXT_LETTER = 6;
const PADDING = 13;
const MARK = 18;

interface BoxProps {
  spot: Spot;
  width: number;
  title: string;
  text: string;
  /** A mark says it beside the words. */
  tone?: Tone | undefined;
}

const cutEnd = (text: string, most: number) => (text.length > most ? `${text.slice(0, Math.max(1, most - 1))}…` : text);

function Box({ spot, width, title, text, tone }: BoxProps) {
  const left = PADDING + (tone ? MARK : 0);
  const room = width - left - PADDING / 2;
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
      {/* A picture in the picture: it cuts off what is wider than its letters promise. */}
      <svg x={left} width={room} height={BOX_HEIGHT} aria-hidden="true">
        <text y={text ? 20 : 27} className="fill-text text-sm font-semibold">
          {isolate(cutMiddle(title, Math.floor(room / TITLE_LETTER)))}
        </text>
        <text y="36" className={`text-xs ${isBad ? "fill-bad" : "fill-muted"}`}>
          {isolate(cutEnd(text, Math.floor(room / TEXT_LETTER)))}
        </text>
      </svg>
    </g>
  );
}

/** At the end of a way: the devices, or a network elsewhere. */
function End({ way, spot, width }: { way: Way; spot: Spot; width: number }) {
  const { tone, end, place, offer } = way;
  const states: Readonly<Partial<Record<Tone, string>>> = {
    ...{ bad: "unreachable", off: "disabled", wait: offer ? "awaiting approval" : "not connected yet" },
  };
  const text = states[tone] ?? (place === end ? "" : place);
  return <Box {...{ spot, width, text }} title={end} tone={states[tone] ? tone : undefined} />;
}

interface BoxesProps {
  cvlan: Cvlan;
  layout: Layout;
  ins: readonly Way[];
  outs: readonly Way[];
  /** All ways out, also those that the picture leaves out. */
  all: readonly Way[];
  asked: string;
  hrefOf: (key: string) => string;
}

export function Boxes({ cvlan, layout, ins, outs, all, asked, hrefOf }: BoxesProps): ReactNode {
  const { boxWidth: width, devices, vrouters, network, routers, places } = layout;
  const ends = (ways: readonly Way[], spots: readonly Spot[]) =>
    ways.map((way) => {
      const spot = spots.find(({ key }) => key === way.key);
      return spot && <End key={way.key} {...{ way, spot, width }} />;
    });
  const links = (ways: readonly Way[], spots: readonly Spot[], of: readonly Way[]) =>
    carriersAll(ways).map((carrier) => {
      const spot = spots.find(({ key }) => key === carrier.key);
      const parts = of.flatMap(({ carriers }) => carriers).filter(({ key }) => key === carrier.key);
      const isAsked = carrier.key === asked;
      return (
        spot && (
          <CarrierLink key={carrier.key} {...{ carrier, parts, spot, width, isAsked }} href={hrefOf(carrier.key)} />
        )
      );
    });
  return (
    <>
      {ends(ins, devices)}
      {links(ins, vrouters, ins)}
      {network.map((spot) => (
        <Network key="network" {...{ cvlan, spot, width }} />
      ))}
      {links(outs, routers, all)}
      {ends(outs, places)}
    </>
  );
}

interface LinkProps {
  carrier: Carrier;
  /** What it does for each of its ways. */
  parts: readonly Carrier[];
  spot: Spot;
  width: number;
  isAsked: boolean;
  href: string;
}

function CarrierLink({ carrier, parts, spot, width, isAsked, href }: LinkProps) {
  const { duty, text } = carrierSummary(parts) ?? carrier;
  return (
    <a
      href={href}
      className="group outline-none"
      aria-label={`${carrier.name} ${text}: simulate a failure`}
      aria-current={isAsked || undefined}
    >
      {isAsked && (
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
      <Box {...{ spot, width, text }} title={carrier.name} tone={DUTY_TONES[duty]} />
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
