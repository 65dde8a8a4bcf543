/** Simulates the failure of a vrouter or a subnet router. Pure. */
import { type Tone, toneCompare } from "../../kit/state";
import type { Hop } from "./hops";
import type { Path } from "./path";
import type { Paths } from "./paths";

export interface Effect {
  tone: Tone;
  text: string;
  /** How to prevent the effect. */
  remedy: string;
  paths: readonly Path[];
}

export const hopOf = ({ hops }: Path, key: string) => hops.find((hop) => hop.key === key);
const others = ({ hops }: Path, key: string) => hops.filter((hop) => hop.key !== key);

/** The hop that takes over, if any. */
const nextOf = (path: Path, key: string) =>
  path.isExit ? undefined : others(path, key).find(({ hopState }) => hopState === "standby");

/** Finds a hop in its current state. */
export const findHop = ({ ingress, egress }: Paths, key: string): Hop | undefined =>
  [...ingress, ...egress].map((path) => hopOf(path, key)).find(Boolean);

/** The path after this hop has failed. */
export function pathWithout(path: Path, key: string): Path {
  const failed = hopOf(path, key);
  if (!failed) return path;
  const next = failed.hopState === "active" ? nextOf(path, key) : undefined;
  const hops = path.hops.map((hop): Hop => {
    if (hop === failed) return { ...hop, hopState: "broken", text: "fails" };
    return hop === next ? { ...hop, hopState: "active", text: "takes over" } : hop;
  });
  const ends = failed.hopState === "active" && !next;
  return { ...path, hops, ...(ends && { tone: "bad", text: path.loss }) };
}

const sentence = (text: string) => `${text.charAt(0).toUpperCase()}${text.slice(1)}`;

function effectOf(path: Path, failed: Hop): Omit<Effect, "paths"> {
  const { key, name, hopState, text } = failed;
  const next = nextOf(path, key);
  if (hopState === "active") {
    if (next) {
      const left = path.left && `; ${path.left}`;
      return { tone: left ? "warn" : "ok", text: `${next.name} takes over${left}`, remedy: "" };
    }
    const unable = others(path, key).find((hop) => hop.hopState === "unready");
    return { tone: "bad", text: sentence(path.loss), remedy: unable?.remedy ?? "" };
  }
  const carrying = others(path, key).find((hop) => hop.hopState === "active");
  if (hopState !== "standby" || !carrying) return { tone: "off", text: `No effect: ${name} ${text}`, remedy: "" };
  return next
    ? { tone: "ok", text: `${carrying.name} stays active, and ${next.name} is on standby`, remedy: "" }
    : { tone: "warn", text: `${carrying.name} stays active, with no standby left`, remedy: "" };
}

/** Groups the paths by effect, most severe first. */
export function effectsOf({ ingress, egress }: Paths, key: string): Effect[] {
  const effects = new Map<string, Effect>();
  for (const path of [...ingress, ...egress]) {
    const failed = hopOf(path, key);
    if (!failed) continue;
    const effect = effectOf(path, failed);
    const same = `${effect.text} ${effect.remedy}`;
    effects.set(same, { ...effect, paths: [...(effects.get(same)?.paths ?? []), path] });
  }
  return [...effects.values()].sort((a, b) => toneCompare(a.tone, b.tone));
}
