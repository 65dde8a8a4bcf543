/** What happens to the ways of a network if one of the vrouters or machines fails that carry them. Pure. */
import { type Tone, toneCompare } from "../../kit/state";
import type { Carrier } from "./carriers";
import type { Way } from "./way";
import type { Ways } from "./ways";

export interface Effect {
  tone: Tone;
  text: string;
  /** What to do now, so that it does not happen. */
  remedy: string;
  ways: readonly Way[];
}

export const carrierOf = ({ carriers }: Way, key: string) => carriers.find((carrier) => carrier.key === key);
const others = ({ carriers }: Way, key: string) => carriers.filter((carrier) => carrier.key !== key);

/** The carrier that takes over; undefined if the way ends. */
const nextOf = (way: Way, key: string) =>
  way.isExit ? undefined : others(way, key).find(({ duty }) => duty === "ready");

/** The carrier of this name, as it is now. */
export const carrierFind = ({ ins, outs }: Ways, key: string): Carrier | undefined =>
  [...ins, ...outs].map((way) => carrierOf(way, key)).find(Boolean);

/** The way without this carrier. */
export function wayWithout(way: Way, key: string): Way {
  const failed = carrierOf(way, key);
  if (!failed) return way;
  const next = failed.duty === "carries" ? nextOf(way, key) : undefined;
  const carriers = way.carriers.map((carrier): Carrier => {
    if (carrier === failed) return { ...carrier, duty: "broken", text: "fails" };
    return carrier === next ? { ...carrier, duty: "carries", text: "takes over" } : carrier;
  });
  const ends = failed.duty === "carries" && !next;
  return { ...way, carriers, ...(ends && { tone: "bad", text: way.loss }) };
}

const sentence = (text: string) => `${text.charAt(0).toUpperCase()}${text.slice(1)}`;

function effectOf(way: Way, failed: Carrier): Omit<Effect, "ways"> {
  const { key, name, duty, text } = failed;
  const next = nextOf(way, key);
  if (duty === "carries") {
    if (next) {
      const left = way.left && `; ${way.left}`;
      return { tone: left ? "warn" : "ok", text: `${next.name} takes over${left}`, remedy: "" };
    }
    const unable = others(way, key).find((carrier) => carrier.duty === "unable");
    return { tone: "bad", text: sentence(way.loss), remedy: unable?.remedy ?? "" };
  }
  const carrying = others(way, key).find((carrier) => carrier.duty === "carries");
  if (duty !== "ready" || !carrying) return { tone: "off", text: `No effect: ${name} ${text}`, remedy: "" };
  return next
    ? { tone: "ok", text: `${carrying.name} stays active, and ${next.name} is on standby`, remedy: "" }
    : { tone: "warn", text: `${carrying.name} stays active, with no standby left`, remedy: "" };
}

/** The worst first. Ways with the same effect are together. */
export function effectsOf({ ins, outs }: Ways, key: string): Effect[] {
  const effects = new Map<string, Effect>();
  for (const way of [...ins, ...outs]) {
    const failed = carrierOf(way, key);
    if (!failed) continue;
    const effect = effectOf(way, failed);
    const same = `${effect.text} ${effect.remedy}`;
    effects.set(same, { ...effect, ways: [...(effects.get(same)?.ways ?? []), way] });
  }
  return [...effects.values()].sort((a, b) => toneCompare(a.tone, b.tone));
}
