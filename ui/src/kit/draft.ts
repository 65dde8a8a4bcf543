/**
 * Forms over a thing that several people may edit at once. The write names the revision that the form began with. The
 * controller refuses it (412) if somebody else has written since. Then the form keeps the input and takes over the rest.
 */
import { useState } from "react";
import { Problem, problemOf } from "../api/problem";
import { isolate } from "../lib/format";

/** The texts of a form, by field. */
export type Draft = Readonly<Record<string, string>>;

export interface Editing<T, D extends Draft> {
  draftOf: (thing: T) => D;
  /** The input as the controller would keep it. */
  tidy: (typed: D) => D;
  /** The thing as it is now. */
  read: () => Promise<T>;
  /** Writes only what differs from `base`, and only if `base` is still the newest. */
  save: (base: T, draft: D) => Promise<void>;
}

/** The fields in which the two differ. */
export const draftChanges = <D extends Draft>(before: D, after: D): (keyof D & string)[] =>
  Object.keys(after).filter((key) => after[key] !== before[key]);

/** The form after somebody else's write: the user's own changes stay, all other fields follow the thing. */
export function draftRebase<D extends Draft>(before: D, typed: D, theirs: D): D {
  const own = draftChanges(before, typed).map((key) => [key, typed[key]]);
  return { ...theirs, ...Object.fromEntries(own) };
}

/** The thing as somebody else left it, and the fields that the user has to look at. */
export interface Clash<T, D extends Draft> {
  theirs: T;
  fields: (keyof D & string)[];
}

/** Writes that change other parts of the thing, such as an address that its machine reports, are no clash. */
const SAVE_TRIES = 5;

export async function draftSave<T, D extends Draft>(
  { draftOf, tidy, read, save }: Editing<T, D>,
  thing: T,
  typed: D,
): Promise<Clash<T, D> | undefined> {
  const draft = tidy(typed);
  let base = thing;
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

/** The state of such a form. `labels` names the fields in the message about a clash. */
export function useDraft<T, D extends Draft>(
  thing: T,
  name: string,
  labels: Readonly<Record<string, string>>,
  editing: Editing<T, D>,
) {
  const { draftOf } = editing;
  const [base, setBase] = useState(thing);
  const [draft, setDraft] = useState(() => draftOf(thing));
  const set = (key: keyof D) => (value: string) => setDraft((before) => ({ ...before, [key]: value }));
  const submit = async () => {
    const clash = await draftSave(editing, base, draft);
    if (!clash) return;
    const [before, now] = [draftOf(base), draftOf(clash.theirs)];
    setBase(clash.theirs);
    setDraft((typed) => draftRebase(before, typed, now));
    const news = clash.fields.map((key) => {
      const text = now[key] ? `“${isolate(now[key])}”` : "nothing";
      const own = draft[key] === before[key] ? "" : "; saving again overwrites it";
      return `${labels[key] ?? key} changed to ${text}${own}.`;
    });
    const detail = [...news, "Your input was kept. Save again to apply it."].join(" ");
    throw new Problem(412, "revision_mismatch", `Another user changed ${name}`, detail);
  };
  return { draft, set, submit };
}
