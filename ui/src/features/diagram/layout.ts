/**
 * The vertical layout of a diagram, in pixels. Sources are on the left, and destinations on the right. Each
 * line has its own lane at its destination, so labels never overlap.
 */

export interface Edge {
  from: string;
  to: string;
  verdict: string;
}

export type Side = "from" | "to";

export interface Box {
  side: Side;
  selector: string;
  top: number;
  height: number;
}

export interface Line<Item> {
  edge: Item;
  fromY: number;
  toY: number;
  thickness: number;
}

const BOX_HEIGHT_MIN = 42;
const BOX_PADDING = 4;
const BOX_GAP = 8;
const SOURCE_LANE = 11;
const THICKNESS_MIN = 1.5;
const THICKNESS_MAX = 9;
/** A line with little weight stays thin, even if it is the only one. */
const THICKEST_WEIGHT_MIN = 1_000;
const SORT_ROUNDS = 4;

const OPPOSITE = { from: "to", to: "from" } as const;

const sum = (values: readonly number[]) => values.reduce((total, value) => total + value, 0);

type Order = Record<Side, string[]>;

/** The edges in depth-first order, which keeps unconnected parts of the graph apart. */
function walk(edges: readonly Edge[]): Edge[] {
  const visited = new Set<Edge>();
  const visit = (edge: Edge) => {
    if (visited.has(edge)) return;
    visited.add(edge);
    edges.filter(({ from, to }) => from === edge.from || to === edge.to).forEach(visit);
  };
  edges.forEach(visit);
  return [...visited];
}

/** Reduces crossings with the barycentre heuristic: each box moves to the mean position of its peers. */
function orderOf(edges: readonly Edge[]): Order {
  const selectors = (side: Side) => [...new Set(edges.map((edge) => edge[side]))];
  const order = { from: selectors("from"), to: selectors("to") };
  for (let round = 0; round < SORT_ROUNDS; round += 1) {
    const side = round % 2 === 0 ? "from" : "to";
    const other = OPPOSITE[side];
    const centre = (selector: string) => {
      const peers = edges.filter((edge) => edge[side] === selector).map((edge) => order[other].indexOf(edge[other]));
      return sum(peers) / peers.length;
    };
    order[side].sort((a, b) => centre(a) - centre(b));
  }
  return order;
}

/** The boxes of one side, each with its edges from top to bottom. */
function columnOf<Item extends Edge>(edges: readonly Item[], order: Order, side: Side, lane: number) {
  const other = OPPOSITE[side];
  const sorted = edges.toSorted((a, b) => order[other].indexOf(a[other]) - order[other].indexOf(b[other]));
  const groups = order[side].map((selector) => {
    const own = sorted.filter((edge) => edge[side] === selector);
    return { selector, own, height: Math.max(BOX_HEIGHT_MIN, own.length * lane + 2 * BOX_PADDING) };
  });
  return { side, lane, groups, height: sum(groups.map(({ height }) => height + BOX_GAP)) };
}

/** Spreads a column evenly over the diagram's height. */
function spread<Item extends Edge>(column: ReturnType<typeof columnOf<Item>>, total: number) {
  const gap = BOX_GAP + (total - column.height) / column.groups.length;
  const boxes: Box[] = [];
  const lanes = new Map<Item, number>();
  let next = gap / 2;
  for (const { selector, own, height } of column.groups) {
    const top = Math.round(next);
    boxes.push({ side: column.side, selector, top, height });
    for (const [at, edge] of own.entries())
      lanes.set(edge, top + height / 2 + (at - (own.length - 1) / 2) * column.lane);
    next += height + gap;
  }
  return { boxes, lanes };
}

/** `lane` is the height that a label needs. */
export function layoutOf<Item extends Edge>(edges: readonly Item[], lane: number, weightOf: (edge: Item) => number) {
  const order = orderOf(walk(edges));
  const left = columnOf(edges, order, "from", SOURCE_LANE);
  const right = columnOf(edges, order, "to", lane);
  const height = Math.max(left.height, right.height);
  const sources = spread(left, height);
  const destinations = spread(right, height);

  const heaviest = Math.max(THICKEST_WEIGHT_MIN, ...edges.map(weightOf));
  const lines = [...destinations.lanes].map(([edge, toY]): Line<Item> => {
    const share = Math.sqrt(weightOf(edge) / heaviest);
    const thickness = THICKNESS_MIN + (THICKNESS_MAX - THICKNESS_MIN) * share;
    return { edge, fromY: sources.lanes.get(edge) ?? 0, toY, thickness };
  });
  return { height, sources: sources.boxes, destinations: destinations.boxes, lines };
}
