/** Layout of the cluster diagram. Pure. */

export interface Point {
  x: number;
  y: number;
}

/** Maximum number of labelled members. Larger clusters are drawn as dots. */
export const NAMED_MAX = 8;
/** In larger clusters, only members with an alert show their metrics. */
export const FIGURES_MAX = 5;
/** Maximum aspect ratio. */
const STRETCH_MAX = 1.7;

export interface Box {
  left: number;
  right: number;
  top: number;
  bottom: number;
}

/** Around the leader, mirrored left and right: two below it, more on a ring that begins at its upper left. */
function around(total: number): Point[] {
  const angles =
    total === 2
      ? [1.3 * Math.PI, 0.7 * Math.PI]
      : Array.from({ length: total }, (_, at) => (Math.PI * (2 * at - 1)) / total);
  return angles.map((angle) => ({ x: Math.sin(angle), y: -Math.cos(angle) }));
}

/** Reserved positions, so that nothing moves while the first three members join. */
const OTHERS_MIN = 2;

/** Positions the leader and at least two others, centred and scaled to fit the box. */
export function layoutMembers(total: number, box: Box): { leader: Point; others: Point[] } {
  const units = [{ x: 0, y: 0 }, ...around(Math.max(total, OTHERS_MIN))];
  const [xs, ys] = [units.map(({ x }) => x), units.map(({ y }) => y)];
  const range = (values: number[]) => ({ low: Math.min(...values), high: Math.max(...values) });
  const [rangeX, rangeY] = [range(xs), range(ys)];
  const scaleTo = (space: number, { low, high }: { low: number; high: number }) => Math.max(0, space) / (high - low);
  const [fitX, fitY] = [scaleTo(box.right - box.left, rangeX), scaleTo(box.bottom - box.top, rangeY)];
  const scaleX = Math.min(fitX, fitY * STRETCH_MAX);
  const scaleY = Math.min(fitY, fitX * STRETCH_MAX);
  const middle = (low: number, high: number) => (low + high) / 2;
  const origin = {
    x: middle(box.left, box.right) - middle(rangeX.low, rangeX.high) * scaleX,
    y: middle(box.top, box.bottom) - middle(rangeY.low, rangeY.high) * scaleY,
  };
  const [leader = origin, ...others] = units.map(({ x, y }) => ({
    x: origin.x + x * scaleX,
    y: origin.y + y * scaleY,
  }));
  return { leader, others };
}
