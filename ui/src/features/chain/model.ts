import type { Chain, ChainLink, PolicyNode } from "../../gen/cvlan/v1/policy";
import type { Tone } from "../../kit/state";
import { endName } from "../access/external";

interface Style {
  tone: Tone;
  word: string;
}

const UNKNOWN: Style = { tone: "none", word: "Unknown" };
const STYLES: Readonly<Record<string, Style>> = {
  ok: { tone: "ok", word: "OK" },
  broken: { tone: "bad", word: "Failed" },
};

export const styleOf = ({ state }: ChainLink): Style => STYLES[state] ?? UNKNOWN;

const NAMES: Readonly<Record<string, string>> = {
  rules: "Rules",
  way: "Path",
  program: "Application",
  config: "WireGuard config",
  receiver_config: "WireGuard config",
};

/** The router or exit node of external addresses, if there is exactly one. */
export const routerOf = ({ via = [] }: PolicyNode): string | undefined => (via.length === 1 ? via[0] : undefined);

/** The ends have their own names. For external addresses, the sender or receiver is their router. */
export function nameOfLink({ from, to }: Chain, { kind }: ChainLink): string {
  const machine = { sender: from, receiver: to }[kind];
  if (machine?.external) return routerOf(machine) ?? "Router";
  const addresses = { sender_network: from, network: to }[kind];
  return machine?.name ?? (addresses?.external ? endName(addresses) : (NAMES[kind] ?? kind));
}

/**
 * The segment from a link to the next. `whole`: packets pass. `unsure`: unknown. `cut`: they stop at this link. `idle`:
 * they stopped earlier.
 */
export type Wire = "whole" | "unsure" | "cut" | "idle";

export function wiresOf(links: readonly ChainLink[]): Wire[] {
  const stop = links.findIndex(({ state }) => state === "broken");
  return links.slice(0, -1).map(({ state }, at) => {
    if (stop >= 0 && at >= stop) return at === stop ? "cut" : "idle";
    return state === "ok" ? "whole" : "unsure";
  });
}

export const stopOf = ({ links }: Chain): ChainLink | undefined => links.find(({ state }) => state === "broken");

/** Ci does not reach db on tcp/22: closed, by rule no-ssh. */
export function chainText(chain: Chain): string {
  const stop = stopOf(chain);
  return stop ? `${chain.summary}: ${stop.text}.` : `${chain.summary}.`;
}

export interface Part {
  text: string;
  isCommand: boolean;
}

/** The controller writes commands between backticks. */
export function commandsSplit(text: string): Part[] {
  const parts = text.split("`").map((part, at) => ({ text: part, isCommand: at % 2 === 1 }));
  // An unpaired backtick is plain text.
  if (parts.length % 2 === 0) return [{ text, isCommand: false }];
  return parts.filter((part) => part.text !== "");
}
