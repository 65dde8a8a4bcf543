/** Human-readable numbers, times and addresses. */

const NUMBER = new Intl.NumberFormat("en");
export const count = (value: number) => NUMBER.format(value);

/** 1 node, 2 nodes. */
export const plural = (value: number, one: string, many = `${one}s`) => `${count(value)} ${value === 1 ? one : many}`;

const BYTE_UNITS = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];

/** Decimal units with three significant digits: 512 B, 1.25 MB. */
export function bytes(value: number): string {
  const rounded = Number(value.toPrecision(3));
  const power = Math.max(
    0,
    BYTE_UNITS.findLastIndex((_, at) => rounded >= 1000 ** at),
  );
  return `${count(rounded / 1000 ** power)} ${BYTE_UNITS[power]}`;
}

const AGES: readonly [number, string][] = [
  [86_400 * 365, "y"],
  [86_400 * 7, "w"],
  [86_400, "d"],
  [3_600, "h"],
  [60, "m"],
  [1, "s"],
];

/** The largest unit alone: 42s, 3m, 5h, 2d. */
export function seconds(value: number): string {
  const whole = Math.max(0, Math.floor(value));
  for (const [unit, letter] of AGES) if (whole >= unit) return `${Math.floor(whole / unit)}${letter}`;
  return "0s";
}

/** A short time: 12 ms, 7.2 s, 34 s, 3m. */
export function millis(value: number): string {
  if (value < 1_000) return `${Math.round(value)} ms`;
  if (value >= 60_000) return seconds(value / 1_000);
  return `${(value / 1_000).toFixed(value < 10_000 ? 1 : 0)} s`;
}

/** The time since an event, and the time until one. */
export const age = (time: string | undefined, now: number) => (time ? seconds((now - Date.parse(time)) / 1000) : "–");
export const remaining = (time: string | undefined, now: number) =>
  time ? seconds((Date.parse(time) - now) / 1000) : "–";

/** The time until a deadline: 4:07 in the last hour, and 3h before. */
export function countdown(time: string, now: number): string {
  const left = Math.max(0, Math.floor((Date.parse(time) - now) / 1000));
  return left >= 3_600 ? seconds(left) : `${Math.floor(left / 60)}:${String(left % 60).padStart(2, "0")}`;
}

const CLOCK = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit", second: "2-digit" });
const DAY = new Intl.DateTimeFormat("en", { weekday: "short", day: "numeric", month: "short", year: "numeric" });
const FULL = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "long" });

export const clock = (time: string | undefined) => (time ? CLOCK.format(Date.parse(time)) : "");
export const day = (time: string | undefined) => (time ? DAY.format(Date.parse(time)) : "");
export const timeFull = (time: string | undefined) => (time ? FULL.format(Date.parse(time)) : "");

const HOUR = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit" });
const DATE = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });
const DATE_OF_YEAR = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", year: "numeric" });

export const hourShort = (time: number) => HOUR.format(time);
export const dateShort = (time: number) => DATE.format(time);
/** 3 Dec, 14:02 */
export const timeShort = (time: number) => `${dateShort(time)}, ${hourShort(time)}`;

/** Rewrites the UTC times in a controller's sentence, such as 2027-01-12 16:40:07Z, as local times. */
export const withLocalTimes = (text: string) =>
  text.replace(/\d{4}-\d\d-\d\d \d\d:\d\d:\d\dZ/g, (utc) => {
    const time = Date.parse(utc.replace(" ", "T"));
    return Number.isNaN(time) ? utc : FULL.format(time);
  });

/** today, yesterday, or nothing. */
export function dayWord(time: string, now: number): string {
  const [then, yesterday] = [new Date(time).toDateString(), new Date(now)];
  if (then === yesterday.toDateString()) return "today";
  yesterday.setDate(yesterday.getDate() - 1);
  return then === yesterday.toDateString() ? "yesterday" : "";
}

/** For a sentence, the shortest that is clear: 14:02; yesterday, 18:02; 3 Dec; 3 Dec 2025. */
export function moment(time: string, now: number): string {
  const [then, word] = [new Date(time), dayWord(time, now)];
  if (word) return `${word === "today" ? "" : `${word}, `}${HOUR.format(then)}`;
  return (then.getFullYear() === new Date(now).getFullYear() ? DATE : DATE_OF_YEAR).format(then);
}

/** Shortens 0.9.2+c0ffee12 to 0.9.2. */
export function versionShort(version: string): string {
  const end = version.indexOf("+");
  return end < 0 ? version : version.slice(0, end);
}

/** The first digits of a hash or an id: enough to compare by eye. */
export const short = (text: string, length = 8) => text.slice(0, length);

/** `bytes` in proto3 JSON are base64, though the generated types say Uint8Array. Anything else gives "". */
export function hexOf(bytes: unknown): string {
  if (typeof bytes !== "string") return "";
  try {
    return [...atob(bytes)].map((c) => c.charCodeAt(0).toString(16).padStart(2, "0")).join("");
  } catch {
    return "";
  }
}

/** The number of trailing characters that are never truncated. */
const END = 12;

/** Splits a long name into a truncatable part and its end. */
export const splitEnd = (text: string): [string, string] =>
  text.length <= 2 * END ? [text, ""] : [text.slice(0, -END), text.slice(-END)];

/** Truncates in the middle to `most` characters. */
export function cutMiddle(text: string, most: number): string {
  if (text.length <= most) return text;
  const end = Math.floor((most - 1) / 2);
  return `${text.slice(0, most - 1 - end)}…${text.slice(-end)}`;
}

const isDigit = (text: string, at: number) => text.charCodeAt(at) >= 48 && text.charCodeAt(at) <= 57;

// Reading past the end would return NaN, which is slow.
function digitsFrom(text: string, from: number): number {
  let at = from;
  while (at < text.length && isDigit(text, at)) at += 1;
  return at - from;
}

/** Natural order: web-2 before web-10. Several times faster than Intl.Collator. */
export function naturalCompare(a: string, b: string): number {
  const end = Math.min(a.length, b.length);
  let at = 0;
  while (at < end && a.charCodeAt(at) === b.charCodeAt(at)) at += 1;
  const [left, right] = [digitsFrom(a, at), digitsFrom(b, at)];
  // Of two numbers the longer one is greater.
  if (left !== right && ((left > 0 && right > 0) || (at > 0 && isDigit(a, at - 1)))) return left - right;
  return at === end ? a.length - b.length : a.charCodeAt(at) - b.charCodeAt(at);
}

/** Splits at spaces and commas. */
export const words = (text: string) => text.split(/[\s,]+/).filter(Boolean);

/** Characters that change the direction of the text after them (Unicode, UAX #9). */
const DIRECTIONS = /[\u061C\u200E\u200F\u202A-\u202E\u2066-\u2069]/g;

/** Isolates user input in plain text, so that its direction does not affect the surrounding text. */
export const isolate = (text: string) => `\u2068${text.replace(DIRECTIONS, "")}\u2069`;

/** Quotes a text as a single word of a POSIX shell. */
export const shellWord = (text: string) =>
  /^[A-Za-z0-9_./:@%+=,-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;

/** The non-empty lines of a text, trimmed. */
export const lines = (text: string) =>
  text
    .split("\n")
    .map((line) => line.trim())
    .filter(Boolean);

const DAY_MS = 86_400_000;

/** The time left until an expiry. The tone warns during the last `warningDays`. */
export function expiryOf(time: string, now: number, warningDays: number) {
  const days = (Date.parse(time) - now) / DAY_MS;
  if (days <= 0) return { tone: "bad", text: "expired" } as const;
  const left = days >= 1 ? plural(Math.floor(days), "day") : remaining(time, now);
  return { tone: days < warningDays ? "warn" : "quiet", text: `${left} left` } as const;
}
