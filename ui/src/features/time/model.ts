/** The arithmetic of the time bar. Times are in milliseconds. */
import { dayWord } from "../../lib/format";

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;

/** The ranges of the histogram, shortest first. */
export const SPANS = [
  { name: "1 hour", ms: HOUR_MS },
  { name: "24 hours", ms: DAY_MS },
  { name: "7 days", ms: 7 * DAY_MS },
  { name: "30 days", ms: 30 * DAY_MS },
  { name: "All time", ms: Number.POSITIVE_INFINITY },
] as const;

export const SPAN_DEFAULT_MS = 7 * DAY_MS;

/** The shortest span that is at least `ms` long. */
export const spanCovering = (ms: number): number => SPANS.find((span) => span.ms >= ms)?.ms ?? SPAN_DEFAULT_MS;

export interface Range {
  since: number;
  until: number;
}

/** The slider's position of a time, from 0 to `steps`. Only the present has the last position. */
export function positionOf(time: number | undefined, { since, until }: Range, steps: number): number {
  if (time === undefined) return steps;
  return Math.max(0, Math.min(steps - 1, Math.round(((time - since) / Math.max(1, until - since)) * steps)));
}

/** Returns undefined for the last position, which is the present. */
export const timeOfPosition = (position: number, { since, until }: Range, steps: number) =>
  position >= steps ? undefined : Math.ceil(since + ((until - since) * position) / steps);

/** RFC 3339, without a fraction of zero. */
export const momentText = (time: number) => new Date(time).toISOString().replace(".000Z", "Z");

/** The value of a `datetime-local` input. */
export const localText = (time: number) =>
  new Date(time - new Date(time).getTimezoneOffset() * 60_000).toISOString().slice(0, 19);

const format = (options: Intl.DateTimeFormatOptions) => new Intl.DateTimeFormat("en-GB", options);
const SECOND = format({ timeStyle: "medium" });
const MINUTE = format({ timeStyle: "short" });
const DATE = format({ day: "numeric", month: "short" });
const DATE_OF_YEAR = format({ dateStyle: "medium" });

/** yesterday, 16:40:02; 3 Dec 2025, 09:00:00. */
export const timeLabel = (time: number, now: number) =>
  `${dayWord(new Date(time).toISOString(), now) || DATE_OF_YEAR.format(time)}, ${SECOND.format(time)}`;

/** Labels for the starts of `count` equal parts of the axis. */
export function axisLabels({ since, until }: Range, count: number): string[] {
  const step = (until - since) / count;
  const label = (time: number) => {
    if (step >= 2 * DAY_MS) return DATE.format(time);
    if (until - since > DAY_MS) return `${DATE.format(time)} ${MINUTE.format(time)}`;
    return (step < 120_000 ? SECOND : MINUTE).format(time);
  };
  return Array.from({ length: count }, (_, index) => label(since + step * index));
}

/** From 0 to 1. The scale is logarithmic, so that a single change stays visible beside a bulk import. */
export function barHeights(counts: readonly number[]): number[] {
  const most = Math.log1p(Math.max(1, ...counts));
  return counts.map((count) => (count > 0 ? 0.2 + (0.8 * Math.log1p(count)) / most : 0));
}
