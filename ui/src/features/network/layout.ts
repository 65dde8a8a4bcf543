/**
 * Layout of the network diagram. Pure.
 *
 *   devices ── vrouters ── network ── routers ── targets
 */
import type { Hop } from "./hops";
import type { Path } from "./path";

export const BOX_HEIGHT = 46;
export const NETWORK_HEIGHT = 92;
/** The vertical distance between box centres. */
export const ROW = 58;
const BOX_MAX = 188;
const GAP_MIN = 34;
const GAP_MAX = 96;
/** Minimum width for a legible name. */
const BOX_MIN = 104;

export interface Spot {
  key: string;
  /** The left side. */
  x: number;
  /** The middle. */
  y: number;
}

export interface Layout {
  boxWidth: number;
  height: number;
  devices: Spot[];
  vrouters: Spot[];
  network: Spot[];
  routers: Spot[];
  targets: Spot[];
}

/** Moves the values as little as possible so that they are at least `gap` apart. Preserves their order. */
export function spread(wanted: readonly number[], gap: number): number[] {
  // Merges neighbours that are too close into a block centred on their mean.
  const blocks: { sum: number; size: number }[] = [];
  const mean = ({ sum, size }: { sum: number; size: number }) => sum / size;
  for (const [at, value] of wanted.entries()) {
    let block = { sum: value - at * gap, size: 1 };
    for (let last = blocks.at(-1); last && mean(last) > mean(block); last = blocks.at(-1)) {
      blocks.pop();
      block = { sum: last.sum + block.sum, size: last.size + block.size };
    }
    blocks.push(block);
  }
  return blocks
    .flatMap((block) => new Array<number>(block.size).fill(mean(block)))
    .map((value, at) => value + at * gap);
}

const average = (values: readonly number[]) => values.reduce((sum, value) => sum + value, 0) / values.length;

/** The distinct hops, in path order. */
export function distinctHops(paths: readonly Path[]): Hop[] {
  const all = new Map<string, Hop>();
  for (const hop of paths.flatMap(({ hops }) => hops)) if (!all.has(hop.key)) all.set(hop.key, hop);
  return [...all.values()];
}

/** Places each router and destination near its neighbours, to minimize line crossings. */
function layoutEgress(egress: readonly Path[]) {
  const routers = distinctHops(egress).map(({ key }) => key);
  const near = egress
    .map(({ key, hops }) => ({ key, at: average(hops.map((hop) => routers.indexOf(hop.key))) * ROW }))
    .sort((a, b) => a.at - b.at);
  const ends = spread(
    near.map(({ at }) => at),
    ROW,
  );
  const positionOf = new Map(near.map(({ key }, at) => [key, ends[at] ?? 0]));
  const wanted = routers.map((router) =>
    average(
      egress.filter(({ hops }) => hops.some(({ key }) => key === router)).map(({ key }) => positionOf.get(key) ?? 0),
    ),
  );
  const middles = spread(wanted, ROW);
  return {
    routers: routers.map((key, at) => ({ key, y: middles[at] ?? 0 })),
    targets: [...positionOf].map(([key, y]) => ({ key, y })),
  };
}

type Row = Omit<Spot, "x">;

/** The midpoint of the rows, and half of their span. */
function extent(rows: readonly Row[]) {
  const ys = rows.map(({ y }) => y);
  const [low, high] = ys.length > 0 ? [Math.min(...ys), Math.max(...ys)] : [0, 0];
  return { middle: (low + high) / 2, half: (high - low) / 2 };
}

/** Returns undefined if legible boxes do not fit. */
export function networkLayout(ingress: readonly Path[], egress: readonly Path[], width: number): Layout | undefined {
  const { routers, targets } = layoutEgress(egress);
  const vrouters = distinctHops(ingress).map(({ key }, at): Row => ({ key, y: at * ROW }));
  const devices = ingress.map(({ key }): Row => ({ key, y: 0 }));
  // Routers and destinations keep their relative heights.
  const [left, right] = [extent(vrouters), extent([...routers, ...targets])];
  const height = Math.max(NETWORK_HEIGHT, 2 * Math.max(left.half, right.half) + BOX_HEIGHT);

  const total = 1 + [devices, vrouters, routers, targets].filter(({ length }) => length > 0).length;
  const boxWidth = Math.min(BOX_MAX, (width - (total - 1) * GAP_MIN) / total);
  if (boxWidth < BOX_MIN) return undefined;
  const gap = total > 1 ? Math.min(GAP_MAX, (width - total * boxWidth) / (total - 1)) : 0;
  let x = (width - total * boxWidth - (total - 1) * gap) / 2;
  const column = (rows: readonly Row[], middle: number): Spot[] => {
    const spots = rows.map(({ key, y }) => ({ key, x, y: height / 2 + y - middle }));
    if (rows.length > 0) x += boxWidth + gap;
    return spots;
  };
  return {
    ...{ boxWidth, height },
    devices: column(devices, 0),
    vrouters: column(vrouters, left.middle),
    network: column([{ key: "network", y: 0 }], 0),
    routers: column(routers, right.middle),
    targets: column(targets, right.middle),
  };
}
