/** Selects the paths for the network diagram. A large network shows its worst and least specific routes. Pure. */
import { toneCompare } from "../../kit/state";
import type { HopState } from "./hops";
import type { Path } from "./path";

export const ROWS_MAX = 6;
/** Maximum number of hops drawn per path. */
const HOPS_MAX = 3;

const HOP_STATES: readonly HopState[] = ["active", "broken", "pending", "advertised", "standby", "unready", "off"];

/** The prefix length relative to the address size; 0 for a default route. */
function narrowness({ target }: Path): number {
  const [address = "", length] = target.split("/");
  return Number(length ?? 0) / (address.includes(":") ? 128 : 32);
}

const has = (path: Path, key: string) => path.hops.some((hop) => hop.key === key);

function trimmed(path: Path, failedKey: string): Path {
  const rank = ({ key, hopState }: Path["hops"][number]) => (key === failedKey ? -1 : HOP_STATES.indexOf(hopState));
  const kept = new Set(path.hops.toSorted((a, b) => rank(a) - rank(b)).slice(0, HOPS_MAX));
  return { ...path, hops: path.hops.filter((hop) => kept.has(hop)) };
}

/** Returns the leading paths that fit in the columns. */
function fitting(ranked: readonly Path[], failedKey: string): Path[] {
  const chosen: Path[] = [];
  const keys = new Set<string>();
  for (const path of ranked) {
    const shown = trimmed(path, failedKey);
    for (const { key } of shown.hops) keys.add(key);
    if (chosen.length === ROWS_MAX || keys.size > ROWS_MAX) break;
    chosen.push(shown);
  }
  return chosen;
}

/** `failedKey` identifies a hop that must be included, or is empty. */
export function selectPaths(egress: readonly Path[], failedKey: string): Path[] {
  const ranked = egress.toSorted((a, b) => toneCompare(a.tone, b.tone) || narrowness(a) - narrowness(b));
  const chosen = fitting(ranked, failedKey);
  const missing = chosen.some((path) => has(path, failedKey)) ? undefined : ranked.find((path) => has(path, failedKey));
  return missing ? fitting([missing, ...ranked.filter((path) => path !== missing)], failedKey) : chosen;
}
