/**
 * The machine filter: `web not tag lab off 30 days`. All terms must match. Pure.
 * filter.cases.json has the examples; another program that takes these words should pass them, too.
 *
 *   filter  = { [ "not" ] term }
 *   term    = FIELD VALUE { "," VALUE }        FIELD: tag, network, owner, system, state, path (or way), ssh-server
 *           | "version" [ "below" | "above" ] NUMBERS
 *           | "off" [ NUMBER UNIT ]            UNIT: minutes, hours, days, weeks
 *           | "trouble"
 *           | TEXT                             a part of the name, an address, the host name or the description
 *
 * A TEXT matches an id only by its first 8 characters or more. It matches an IPv6 address or an endpoint only if it
 * contains `:` or `.`. Their hex digits would otherwise match words such as `db`.
 *
 * A word in quotation marks is a TEXT, also if it is one of the words above.
 */

/** The filterable fields of a machine, in lower case. */
export interface Facts {
  /** The fields of which any part matches a plain word. */
  text: string;
  id?: string;
  /** The IPv6 address and the endpoints. */
  addresses?: string;
  tags: readonly string[];
  network: string;
  owner: string;
  system: string;
  state: string;
  /** Its paths to peers. */
  ways: readonly string[];
  sshServer?: string | undefined;
  version: string;
  /** It needs attention. */
  trouble: boolean;
  locked?: boolean | undefined;
  /** Since when it is not connected, in milliseconds since 1970; absent if it is connected, or if that is not known. */
  offSinceMs?: number | undefined;
}

export interface Term {
  /** The filtered field; `text` for a plain word. */
  field: string;
  value: string;
  not: boolean;
  holds: (facts: Facts, nowMs: number) => boolean;
}

export interface Filter {
  terms: readonly Term[];
  /** What is wrong or incomplete, and how it is written; empty if nothing is. The terms are all others. */
  problem: string;
}

export const STATES = [
  ...["online", "faulty", "offline", "disabled", "device", "refused"],
  ...["expired", "pending_approval", "owner_disabled", "apps_off", "locked"],
] as const;
const SSH_STATES = ["on", "off", "broken", "unknown"] as const;
const WAYS = ["direct", "relayed", "gateway"] as const;

const MINUTE_MS = 60_000;
const UNITS: readonly (readonly [RegExp, number])[] = [
  [/^(m|min|minutes?)$/, MINUTE_MS],
  [/^(h|hours?)$/, 60 * MINUTE_MS],
  [/^(d|days?)$/, 24 * 60 * MINUTE_MS],
  [/^(w|weeks?)$/, 7 * 24 * 60 * MINUTE_MS],
];

/** 0.10.2+c0ffee12 is [0, 10, 2]. */
const numbersOf = (version: string): number[] => (version.split(/[^\d.]/)[0] ?? "").split(".").map(Number);

/** Below zero if `a` is the older version. A missing number is a zero. */
export function versionCompare(a: string, b: string): number {
  const [left, right] = [numbersOf(a), numbersOf(b)];
  for (let at = 0; at < Math.max(left.length, right.length); at += 1) {
    const difference = (left[at] ?? 0) - (right[at] ?? 0);
    if (difference !== 0) return difference;
  }
  return 0;
}

/** 0.9 also matches 0.9.2. */
const isVersion = (version: string, wanted: string) => numbersOf(wanted).every((n, at) => n === numbersOf(version)[at]);

type Holds = Term["holds"];

/** The words that are left to read. */
interface Words {
  /** In lower case. */
  next(): string | undefined;
  take(): string;
}

/** Parses a field's value. Returns a string for an error. */
type Read = (words: Words) => { value: string; holds: Holds } | string;

/** A field with names, of which one has to fit. */
const named =
  (example: string, has: (facts: Facts, name: string) => boolean, known?: readonly string[]): Read =>
  (words) => {
    const value = words.take();
    const names = value.split(",").filter(Boolean);
    const strange = known && names.find((name) => !known.includes(name));
    if (strange) return `“${strange}” is not one of ${known.join(", ")}`;
    if (names.length === 0) return `expected a value, for example: ${example}`;
    return { value, holds: (facts) => names.some((name) => has(facts, name)) };
  };

const version: Read = (words) => {
  const side = ["below", "above"].includes(words.next() ?? "") ? words.take() : "";
  const value = words.take();
  if (!/^\d+(\.\d+)*$/.test(value)) return "expected a version number, for example: version below 0.9";
  const fits = (own: string) => {
    if (side === "") return isVersion(own, value);
    const difference = versionCompare(own, value);
    return side === "below" ? difference < 0 : difference > 0 && !isVersion(own, value);
  };
  return { value: `${side} ${value}`.trim(), holds: ({ version: own }) => own !== "" && fits(own) };
};

const off: Read = (words) => {
  // The clock ticks once a minute, so a machine may have gone offline after `nowMs`.
  const isOff = ({ offSinceMs }: Facts, nowMs: number, atLeastMs: number) =>
    offSinceMs !== undefined && Math.max(0, nowMs - offSinceMs) >= atLeastMs;
  const [, digits, joined] = /^(\d+)([a-z]*)$/.exec(words.next() ?? "") ?? [];
  if (digits === undefined) return { value: "", holds: (facts, nowMs) => isOff(facts, nowMs, 0) };
  words.take();
  const unit = joined || words.take();
  const length = UNITS.find(([name]) => name.test(unit))?.[1];
  if (length === undefined) return "expected a unit after the number, for example: off 30 days";
  return { value: `${digits} ${unit}`, holds: (facts, nowMs) => isOff(facts, nowMs, Number(digits) * length) };
};

const FIELDS: Readonly<Record<string, Read>> = {
  tag: named("tag db", ({ tags }, name) => tags.includes(name)),
  network: named("network office", ({ network }, name) => network === name),
  owner: named("owner mara", ({ owner }, name) => owner === name),
  system: named("system linux", ({ system }, name) => system.includes(name)),
  state: named("state offline", (it, name) => (name === "locked" ? it.locked === true : it.state === name), STATES),
  path: named("path relayed", ({ ways }, name) => ways.includes(name), WAYS),
  way: named("way relayed", ({ ways }, name) => ways.includes(name), WAYS),
  "ssh-server": named("ssh-server broken", ({ sshServer }, name) => sshServer === name, SSH_STATES),
  version,
  off,
  trouble: () => ({ value: "", holds: ({ trouble }) => trouble }),
};

/** `tag:db`, as access rules write it, is `tag db`. */
function wordsOf(text: string): Words {
  const all = (text.toLowerCase().match(/"[^"]*"?|\S+/g) ?? []).flatMap((word) => {
    const [, field, value] = /^(tag|network|owner|system|state|path|way|ssh-server)[:=](.*)$/.exec(word) ?? [];
    return field === undefined || value === undefined ? [word] : [field, value];
  });
  let at = 0;
  return {
    next: () => all[at],
    take: () => {
      at += 1;
      return all[at - 1] ?? "";
    },
  };
}

/** Minimum length of a word that is compared with the start of an id. */
const ID_PREFIX_MIN = 8;

function textHolds(word: string): Holds {
  const [mayBeId, mayBeAddress] = [word.length >= ID_PREFIX_MIN, /[:.]/.test(word)];
  return ({ text, id = "", addresses = "" }) =>
    text.includes(word) || (mayBeId && id.startsWith(word)) || (mayBeAddress && addresses.includes(word));
}

export function filterParse(text: string): Filter {
  const words = wordsOf(text);
  const terms: Term[] = [];
  let problem = "";
  while (words.next() !== undefined) {
    let not = false;
    while (words.next() === "not") {
      words.take();
      not = !not;
    }
    const word = words.take();
    if (word === "") {
      problem ||= "not: expected a term to exclude, for example: not tag lab";
      break;
    }
    const read = Object.hasOwn(FIELDS, word) ? FIELDS[word] : undefined;
    if (!read) {
      const value = word.replaceAll('"', "");
      terms.push({ field: "text", value, not, holds: textHolds(value) });
      continue;
    }
    const found = read(words);
    if (typeof found === "string") problem ||= `${word}: ${found}`;
    else terms.push({ field: word, not, ...found });
  }
  return { terms, problem };
}

export const filterHolds = ({ terms }: Filter, facts: Facts, nowMs: number): boolean =>
  terms.every(({ holds, not }) => holds(facts, nowMs) !== not);
