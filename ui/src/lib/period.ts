/** The time range of a query for flows or logins. */

/** Each is an age such as 7d, or an RFC 3339 time. An empty `until` is the present. */
export interface Period {
  since: string;
  until: string;
}

export const PERIODS = [
  ["1h", "Last hour"],
  ["24h", "Last 24 hours"],
  ["7d", "Last 7 days"],
  ["30d", "Last 30 days"],
] as const;

const UNIT_MS: Readonly<Record<string, number>> = { s: 1e3, m: 60e3, h: 3_600e3, d: 86_400e3, w: 604_800e3 };

/** Turns an age into a time. Any other text stays as it is, for the controller to check. */
export function timeOf(text: string, now: number): string {
  const [, amount, unit = ""] = /^(\d{1,5})([a-z])$/.exec(text) ?? [];
  const unitMs = UNIT_MS[unit];
  return unitMs ? new Date(now - Number(amount) * unitMs).toISOString() : text;
}

/** The period as it was meant at a past moment: ages count back from there. */
export function periodAt({ since, until }: Period, moment: string | undefined): Period {
  if (!moment) return { since, until };

  const now = Date.parse(moment);
  return { since: timeOf(since, now), until: timeOf(until, now) || moment };
}

/** Formats a time for a `datetime-local` input. Empty if it is not a time. */
export function localText(text = ""): string {
  const time = new Date(text);
  if (Number.isNaN(time.getTime())) return "";
  return new Date(time.getTime() - time.getTimezoneOffset() * 60_000).toISOString().slice(0, 16);
}
