/** The bars, shaded times and ticks of the time axis. All times are milliseconds since 1970. */
import type { FlowCoverage, FlowGraph } from "../../gen/cvlan/v1/flow";
import { bytes, count, dateShort, hourShort, timeShort } from "../../lib/format";
import type { Period } from "../../lib/period";
import { withoutStartGaps } from "./model";

export interface Span {
  start: number;
  end: number;
}

export interface Bar extends Span {
  allowed: number;
  denied: number;
  bytes: number;
  hasGap: boolean;
}

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
const TICK_MINUTES = [1, 5, 15, 30, 60, 120, 180, 360, 720];

const spanOf = ({ since = "", until = "" }: Pick<FlowCoverage, "since" | "until">): Span => ({
  start: Date.parse(since),
  end: Date.parse(until),
});
const intersect = (a: Span, b: Span): Span => ({ start: Math.max(a.start, b.start), end: Math.min(a.end, b.end) });
const hasLength = ({ start, end }: Span) => start < end;

/** Undefined if the controller is too old to return periods. */
export function axisOf({ coverage, periods, periodSeconds }: FlowGraph) {
  if (!coverage || !periodSeconds) return undefined;
  const range = spanOf(coverage);
  if (!hasLength(range)) return undefined;

  // Some laptop is always offline, which would shade the whole axis.
  const losses = withoutStartGaps(coverage).gaps.filter(({ cause }) => cause !== "offline");
  const gaps = losses.map((gap) => intersect(spanOf(gap), range)).filter(hasLength);
  const bars = periods.map(({ since = "", ...sums }): Bar => {
    const start = Date.parse(since);
    const span = intersect({ start, end: start + periodSeconds * 1000 }, range);
    const hasGap = gaps.some((gap) => hasLength(intersect(gap, span)));
    return { ...span, allowed: Number(sums.allowed), denied: Number(sums.denied), bytes: Number(sums.bytes), hasGap };
  });

  // A CVLAN without a start was already recorded when the range began.
  const starts = new Map(coverage.starts.map(({ cvlan, since = "" }) => [cvlan, Date.parse(since)]));
  const firstStart = Math.min(range.end, ...coverage.cvlansOn.map((cvlan) => starts.get(cvlan) ?? range.start));
  const unrecorded = [{ start: range.start, end: firstStart }].filter(hasLength);
  return { range, gaps, unrecorded, bars: bars.filter(hasLength) };
}

export type Axis = NonNullable<ReturnType<typeof axisOf>>;

/** A query includes its `until`, so the period ends before the next bar. */
export const periodOf = ({ start, end }: Span): Period => ({
  since: new Date(start).toISOString(),
  until: new Date(end - 1).toISOString(),
});

export function barText(bar: Bar): string {
  const sums = `${count(bar.allowed)} allowed, ${count(bar.denied)} denied, ${bytes(bar.bytes)}`;
  return `${timeShort(bar.start)} to ${timeShort(bar.end)}: ${sums}${bar.hasGap ? "; records are incomplete" : ""}`;
}

/** About `most` ticks or fewer, at round local times. Midnight shows the date. */
export function ticksOf({ start, end }: Span, most: number): { time: number; text: string }[] {
  const distance = (end - start) / Math.max(1, most);
  const minutes = TICK_MINUTES.find((each) => each * 60_000 >= distance) ?? Math.ceil(distance / DAY_MS) * 24 * 60;
  // Steps of the wall clock stay round across a change of daylight saving time.
  const length = Math.ceil((end - start + DAY_MS + HOUR_MS) / (minutes * 60_000)) + 1;
  const times = new Set(Array.from({ length }, (_, at) => new Date(start).setHours(0, at * minutes, 0, 0)));
  return [...times]
    .filter((time) => start <= time && time <= end)
    .map((time) => ({ time, text: hourShort(time) === "00:00" ? dateShort(time) : hourShort(time) }));
}
