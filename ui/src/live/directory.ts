/**
 * Maps ids to names, because most events have only ids. It learns from all lists and events, and keeps the names of
 * deleted resources.
 */
import type { LogEvent } from "../api/types";
import { short } from "../lib/format";
import { storeCreate } from "../lib/store";

/** The oldest names are evicted. The limit exceeds the number of loaded machines. */
export const DIRECTORY_MAX = 150_000;

/** The nouns that have a page. */
const NOUNS = ["tenant", "cvlan", "node", "group", "token", "user", "vrouter", "member"] as const;
export type NounKnown = (typeof NOUNS)[number];

interface Known {
  name: string;
  noun: NounKnown | undefined;
  isDeleted: boolean;
  /** The event that last created or deleted it. A revert creates a deleted resource again, with the same id. */
  seq: number;
}

const things = new Map<string, Known>();

/** Changes with new names. */
export const directoryVersion = storeCreate(0);

/** Accepts an event's noun or a list's plural. */
const nounKnown = (noun: string) => NOUNS.find((each) => noun === each || noun === `${each}s`);

/** True if the name is new. */
function learn(noun: NounKnown | undefined, id: string | undefined, name: string | undefined): boolean {
  const before = id ? things.get(id) : undefined;
  if (!id || !name || before?.name === name) return false;
  things.set(id, { name, noun: noun ?? before?.noun, isDeleted: before?.isDeleted ?? false, seq: before?.seq ?? 0 });
  if (things.size > DIRECTORY_MAX) {
    const oldest = things.keys().next().value;
    if (oldest !== undefined) things.delete(oldest);
  }
  return true;
}

const changed = () => directoryVersion.set(directoryVersion.get() + 1);

export const nameOf = (id: string): string => things.get(id)?.name ?? (short(id) || "?");

/** Returns undefined for an unknown or deleted id. */
export function nounOf(id: string): NounKnown | undefined {
  const known = things.get(id);
  return known?.isDeleted ? undefined : known?.noun;
}

export function directoryClear(): void {
  things.clear();
  changed();
}

type Named = Partial<Record<"id" | "slug" | "name" | "note" | "prefix", string>>;

/** Tenants are named by slug, tokens by note, and routes by prefix. `noun` may be singular or plural. */
const displayName = (noun: string, { slug, name, note, prefix }: Named) =>
  noun.startsWith("tenant") ? slug : noun.startsWith("token") ? note : noun.startsWith("route") ? prefix : name;

const DELETED = ["deleted", "removed"];

/** An event is `{ NOUN: { VERB: { NOUNId, name, … } } }`. */
export function directoryLearnEvent(event: LogEvent): void {
  let isNew = event.actor?.kind === "user" && learn("user", event.actor.id, event.actor.name);
  for (const [noun, verbs] of Object.entries(event)) {
    if (!verbs || typeof verbs !== "object") continue;
    for (const [verb, fact] of Object.entries(verbs)) {
      if (!fact || typeof fact !== "object") continue;
      const id = (fact as Record<string, string>)[`${noun}Id`] ?? "";
      if (learn(nounKnown(noun), id, displayName(noun, fact))) isNew = true;
      const known = things.get(id);
      const [isDeleted, seq] = [DELETED.includes(verb), Number(event.seq)];
      if (!known || seq < known.seq || !(isDeleted || verb === "created")) continue;
      things.set(id, { ...known, isDeleted, seq });
      if (known.isDeleted !== isDeleted) isNew = true;
    }
  }
  if (isNew) changed();
}

/** Longer lists are indexed after they have rendered. */
const AT_ONCE = 2_000;

/** `noun` is the first word of the list's query key. */
export function directoryLearnList(noun: string, items: readonly Named[]): void {
  const known = nounKnown(noun);
  const learnAll = () => {
    let isNew = false;
    for (const item of items) if (learn(known, item.id, displayName(noun, item))) isNew = true;
    if (isNew) changed();
  };
  if (items.length <= AT_ONCE) learnAll();
  else requestAnimationFrame(() => setTimeout(learnAll));
}
