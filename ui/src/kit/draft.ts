/**
 * Optimistic concurrency for forms. A write names its base revision, and the controller returns 412 if that is stale.
 * The form then keeps the user's input and updates its other fields.
 */
import { useState } from "react";
import { Problem, problemOf } from "../api/problem";
import { isolate } from "../lib/format";

/** The values of a form, by field. */
export type Draft = Readonly<Record<string, string>>;

export interface Editing<T, D extends Draft> {
  draftOf: (resource: T) => D;
  /** Normalizes the input as the controller does. */
  tidy: (typed: D) => D;
  read: () => Promise<T>;
  /** Writes only what differs from `base`, and only if `base` is still the newest. */
  save: (base: T, draft: D) => Promise<void>;
}

export const draftChanges = <D extends Draft>(before: D, after: D): (keyof D & string)[] =>
  Object.keys(after).filter((key) => after[key] !== before[key]);

/** Keeps the user's changes, and takes all other fields from `theirs`. */
export function draftRebase<D extends Draft>(before: D, typed: D, theirs: D): D {
  const own = draftChanges(before, typed).map((key) => [key, typed[key]]);
  return { ...theirs, ...Object.fromEntries(own) };
}

/** The concurrently changed resource, and the fields to review. */
export interface Conflict<T, D extends Draft> {
  theirs: T;
  fields: (keyof D & string)[];
}

/** Changes to fields outside the form, such as reported endpoints, cause a retry instead of a conflict. */
const SAVE_TRIES = 5;

export async function draftSave<T, D extends Draft>(
  { draftOf, tidy, read, save }: Editing<T, D>,
  resource: T,
  typed: D,
): Promise<Conflict<T, D> | undefined> {
  const draft = tidy(typed);
  let base = resource;
  for (let tries = 1; ; tries += 1) {
    try {
      await save(base, draft);
      return undefined;
    } catch (error) {
      if (problemOf(error).status !== 412 || tries === SAVE_TRIES) throw error;
    }
    const theirs = await read();
    const [before, now] = [draftOf(base), draftOf(theirs)];
    const fields = draftChanges(before, now).filter((key) => now[key] !== draft[key]);
    if (fields.length > 0) return { theirs, fields };
    base = theirs;
  }
}

/** `labels` names the fields in a conflict message. */
export function useDraft<T, D extends Draft>(
  resource: T,
  name: string,
  labels: Readonly<Record<string, string>>,
  editing: Editing<T, D>,
) {
  const { draftOf } = editing;
  const [base, setBase] = useState(resource);
  const [draft, setDraft] = useState(() => draftOf(resource));
  const set = (key: keyof D) => (value: string) => setDraft((before) => ({ ...before, [key]: value }));
  const submit = async () => {
    const conflict = await draftSave(editing, base, draft);
    if (!conflict) return;
    const [before, now] = [draftOf(base), draftOf(conflict.theirs)];
    setBase(conflict.theirs);
    setDraft((typed) => draftRebase(before, typed, now));
    const changes = conflict.fields.map((key) => {
      const text = now[key] ? `“${isolate(now[key])}”` : "nothing";
      const own = draft[key] === before[key] ? "" : "; saving again overwrites it";
      return `${labels[key] ?? key} changed to ${text}${own}.`;
    });
    const detail = [...changes, "Your input was kept. Save again to apply it."].join(" ");
    throw new Problem(412, "revision_mismatch", `Another user changed ${name}`, detail);
  };
  return { draft, set, submit };
}
