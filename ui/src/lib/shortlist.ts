/** Chooses the entries of a menu that stay visible. The others are behind "More". */

/** Why an entry is visible, the strongest reason first. */
const REASONS = ["essential", "current", "attention", "used"] as const;
export type Reason = (typeof REASONS)[number];

/** Both lists keep the order of `entries`. An entry without a reason is never in `shown`. */
export function shortlist<Entry>(entries: readonly Entry[], reasonOf: (entry: Entry) => Reason | false, most: number) {
  const chosen = REASONS.flatMap((reason) => entries.filter((entry) => reasonOf(entry) === reason)).slice(0, most);
  return {
    shown: entries.filter((entry) => chosen.includes(entry)),
    rest: entries.filter((entry) => !chosen.includes(entry)),
  };
}
