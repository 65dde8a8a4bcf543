/** How a node is, in a sentence with its remedy. */
import type { Node } from "../../api/types";
import type { Fault } from "../../gen/cvlan/v1/sync";
import type { Tone } from "../../kit/state";
import { moment } from "../../lib/format";

/** A fault in few words: tunnel down, offline. */
export const faultWords = ({ code }: Fault): string => code.replace(/^(node|vrouter)_/, "").replaceAll("_", " ");

export type NodeState = "online" | "faulty" | "offline" | "disabled" | "device";

type Reported = Pick<Node, "status" | "online" | "tokenId" | "faults" | "gateway" | "presenceKnown">;

/** A phone or printer that runs WireGuard alone. */
export const isDevice = ({ tokenId, gateway }: Pick<Node, "tokenId" | "gateway">): boolean => !tokenId && !gateway;

/** JSON leaves out an empty list. Then no packet passes at all. */
const isTotal = ({ networks }: Partial<Fault>) => (networks ?? []).length === 0;

/**
 * The others drop a disabled node, even if its agent is still connected. A device has no agent: `device` is
 * one of which no gateway says whether it is connected. `faulty`, as in the metrics: connected, but no packet passes.
 */
export function nodeState(node: Reported): NodeState {
  const { status, online, faults, presenceKnown } = node;
  if (status === "disabled") return "disabled";
  if (online) return faults.some(isTotal) ? "faulty" : "online";
  return presenceKnown || !isDevice(node) ? "offline" : "device";
}

export interface Condition {
  tone: Tone;
  text: string;
  /** Why, and what to do, as the controller and the machine say it. */
  remedies: readonly string[];
}

/** What no machine reaches while this node is off: a network, or the devices of a gateway. */
export interface Loss {
  what: string;
  remedy: string;
}

/** What the machine itself warns of. The controller that it is connected to knows that. */
function warningsOf({ faults, health }: Node): string[] {
  const { unreached = [], warnings = [] } = health ?? {};
  const silent =
    unreached.length > 0 &&
    `It does not reach ${unreached.join(", ")}, although they are connected: cvlancli peers says why there`;
  const first = faults.toSorted((a, b) => Number(isTotal(b)) - Number(isTotal(a)));
  // A machine says some of its faults twice.
  return [...new Set([...first.map(({ detail }) => detail), ...warnings, silent || ""])].filter(Boolean);
}

/** The state of a device's WireGuard file: "Outdated: routes, gateway key". */
export function configWords({ configState, configChanges }: Node): string {
  if (configState === "outdated") return `Outdated: ${configChanges.join(", ").replaceAll("_", " ")}`;
  return configState === "current" ? "Current" : "Not on record";
}

export function nodeCondition(node: Node, losses: readonly Loss[] = []): Condition {
  const condition = connectionCondition(node, losses);
  if (node.configState !== "outdated" || node.status === "disabled") return condition;
  const remedy = `${configWords(node)}. Issue a new file with “New key”, and import it on the device.`;
  const text = nodeState(node) === "device" ? "Config outdated" : `${condition.text}, config outdated`;
  return { tone: "warn", text, remedies: [remedy] };
}

function connectionCondition(node: Node, losses: readonly Loss[]): Condition {
  switch (nodeState(node)) {
    case "disabled":
      return { tone: "off", text: "Disabled", remedies: [] };
    case "device":
      return {
        tone: "none",
        text: node.throughGateway ? "Not known by its gateway" : "Not known: no agent",
        remedies: [],
      };
    case "faulty":
      return { tone: "bad", text: "Connected, but no packets pass", remedies: warningsOf(node) };
    case "offline": {
      if (isDevice(node)) return { tone: "off", text: node.lastSeenAt ? GONE : "Never connected", remedies: [] };
      if (losses.length === 0) return { tone: "off", text: "Off", remedies: [] };
      const cut = losses.map(({ what }) => what).join(", ");
      const remedies = [...new Set(losses.map(({ remedy }) => remedy))];
      return { tone: "bad", text: `Off: no machine reaches ${cut}`, remedies };
    }
    case "online": {
      if (isDevice(node)) return { tone: "ok", text: "Connected", remedies: [] };
      const remedies = warningsOf(node);
      return remedies.length > 0 ? { tone: "warn", text: "Works in part", remedies } : OK;
    }
  }
}

const OK: Condition = { tone: "ok", text: "Works", remedies: [] };
/** Of a device. */
const GONE = "Not connected";

/** Off since yesterday, 18:02. */
export const conditionWords = ({ text }: Condition, { lastSeenAt, online }: Node, now: number): string =>
  ["Off", GONE].includes(text) && lastSeenAt && !online ? `${text} since ${moment(lastSeenAt, now)}` : text;

/** How it reaches its peers; empty if that is not known. */
export function nodeWays(node: Node): ("direct" | "relayed" | "gateway")[] {
  if (node.throughGateway) return ["gateway"];
  const { direct = 0, relayed = 0 } = (nodeState(node) === "online" && node.health) || {};
  return [...(direct > 0 ? (["direct"] as const) : []), ...(relayed > 0 ? (["relayed"] as const) : [])];
}

/** 3 of 9 relayed. */
export function wayWords(node: Node): string {
  const ways = nodeWays(node);
  const { direct = 0, relayed = 0 } = node.health ?? {};
  return ways.length === 2 ? `${relayed} of ${direct + relayed} relayed` : (ways[0] ?? "");
}
