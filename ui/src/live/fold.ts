/**
 * A live list is an API response plus the events after it.
 *
 *   GET list ──▶ Snapshot { seq, items } ──┐
 *   event stream ──▶ events after seq ─────┴─ fold ──▶ Snapshot { later seq, items }
 *
 * A fold is pure. An event up to the snapshot's seq changes nothing, so an event may arrive twice, or both in the response
 * and on the stream. If a fold cannot know the result, the list is read again.
 */
import type { LogEvent } from "../api/types";

export interface Snapshot<T> {
  /** `items` contain all events up to this one. */
  seq: number;
  items: T[];
  /** False if the list is only partly loaded. */
  complete: boolean;
}

/** `undefined`: read the list again. The same array: nothing changed. */
export type Fold<T> = (items: T[], event: LogEvent, scope: Scope) => T[] | undefined;

export interface Scope {
  /** The rest of the list's query key, such as a tenant's id. */
  args: readonly string[];
  complete: boolean;
}

/** By the first word of a list's query key. */
// biome-ignore lint/suspicious/noExplicitAny: a list's own type is known only to its noun
export type Folds = Readonly<Record<string, Fold<any>>>;

export const eventSeq = (event: LogEvent) => Number(event.seq ?? 0);

export function snapshotFold<T>(
  snapshot: Snapshot<T>,
  events: readonly LogEvent[],
  fold: Fold<T>,
  args: readonly string[],
): Snapshot<T> | undefined {
  let { seq, items } = snapshot;
  for (const event of events) {
    if (eventSeq(event) <= seq) continue;
    const next = fold(items, event, { args, complete: snapshot.complete });
    if (!next) return undefined;
    items = next;
    seq = eventSeq(event);
  }
  return items === snapshot.items ? snapshot : { ...snapshot, seq, items };
}

/** Looks up items by id. It builds an index only when lookups deviate from the list's order. */
export function inOrder<T extends { id: string }>(items: readonly T[]): (id: string) => T | undefined {
  if (items.length === 0) return () => undefined;
  let next = 0;
  let indexes: Map<string, number> | undefined;
  return (id) => {
    if (items[next]?.id !== id) {
      indexes ??= new Map(items.map((item, at) => [item.id, at]));
      next = indexes.get(id) ?? items.length;
    }
    next += 1;
    return items[next - 1];
  };
}

let lastIndex = 0;

/**
 * Returns the index or -1. The search resumes at the previous hit, because the events of a bulk command follow the
 * list's order.
 */
function indexOf(items: readonly { id: string }[], id: string): number {
  for (let step = 0; step < items.length; step += 1) {
    const index = (lastIndex + step) % items.length;
    if (items[index]?.id !== id) continue;
    lastIndex = index;
    return index;
  }
  return -1;
}

/** Changes the item with this id. Without such an item it returns the same array. */
export function itemChange<T extends { id: string }>(items: T[], id: string, change: (item: T) => T): T[] {
  const index = indexOf(items, id);
  const item = items[index];
  return item === undefined ? items : items.with(index, change(item));
}

export function itemRemove<T extends { id: string }>(items: T[], id: string): T[] {
  const index = indexOf(items, id);
  return index < 0 ? items : items.toSpliced(index, 1);
}

/** Keeps an existing item, because a response has more fields than an event. */
export function itemAdd<T extends { id: string }>(items: T[], item: T): T[] {
  return indexOf(items, item.id) < 0 ? [...items, item] : items;
}

/** Every change also sets these fields. */
export const stamp = (event: LogEvent) => ({ updatedAt: event.time, revision: String(eventSeq(event)) });
