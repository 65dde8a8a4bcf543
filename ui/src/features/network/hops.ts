/** The active and standby next hops of a path: vrouters for a gateway, machines for a route. Pure. */
import type { Route } from "../../gen/cvlan/v1/route";
import type { Site } from "../../gen/cvlan/v1/site";
import type { Gateway, VRouter } from "../../gen/cvlan/v1/vrouter";
import type { Tone } from "../../kit/state";
import { count, plural } from "../../lib/format";

/**
 * `unready`: a standby that cannot take over. `broken`: it receives packets but does not forward them. `pending`: it
 * has not started forwarding yet.
 */
export type HopState = "active" | "standby" | "unready" | "broken" | "pending" | "advertised" | "off";

export const HOP_TONES: Readonly<Record<HopState, Tone>> = {
  ...{ active: "ok", standby: "ok", unready: "bad", broken: "bad" },
  ...{ pending: "wait", advertised: "wait", off: "off" },
};

export interface Hop {
  /** Used in the URL: a machine's name, or vrouter.NAME. Names have no dots. */
  key: string;
  name: string;
  hopState: HopState;
  /** Completes a sentence after the name: is on standby. */
  text: string;
  /** The controller's remedy for an unready or broken hop. */
  remedy: string;
  /** Absent for a vrouter. */
  nodeId?: string;
}

/** Data that a gateway's response lacks. */
export interface Known {
  /** The ids of offline nodes. */
  offline: ReadonlySet<string>;
  /** Empty if the user may not see them. */
  vrouters: readonly VRouter[];
}

const vrouter = (name: string, hopState: HopState, text: string, remedy = ""): Hop => ({
  ...{ key: `vrouter.${name}`, name, hopState, text, remedy },
});

function activeOf({ active, fault, nodeId }: Gateway, { offline }: Known, activeText: string): Hop {
  if (fault) return vrouter(active, "broken", "is not forwarding", fault.detail);
  if (!nodeId) {
    return vrouter(active, "pending", "has no key yet", `${active} generates the gateway key when it connects`);
  }
  // The controller reports no fault for a gateway that has never connected.
  if (offline.has(nodeId))
    return vrouter(active, "pending", "is offline", `Check that vrouterd is running on ${active}`);
  return vrouter(active, "active", activeText);
}

function standbyOf(name: string, { standbyFault, standbyReady }: Gateway): Hop {
  if (standbyFault) return vrouter(name, "unready", "is not ready for failover", standbyFault.detail);
  if (!standbyReady) return vrouter(name, "unready", "has no key yet", `${name} has not received the gateway key yet`);
  return vrouter(name, "standby", "is on standby");
}

/** Sorted by name, so that the order is stable across a failover. */
export const gatewayHops = (gateway: Gateway, known: Known, activeText: string): Hop[] =>
  gateway.vrouters
    .toSorted()
    .map((name) => (name === gateway.active ? activeOf(gateway, known, activeText) : standbyOf(name, gateway)));

/**
 * The vrouter that devices behind NAT and site routers depend on, because they send only to their configured endpoint.
 * Empty if the endpoint fails over too, or if the user cannot view vrouters.
 */
export function pinnedVrouter({ vrouters, active, endpoint, activeEndpoint }: Gateway, known: Known): string {
  const targets = known.vrouters.filter(({ name }) => vrouters.includes(name)).map((each) => each.endpoint);
  return endpoint === activeEndpoint && new Set(targets).size > 1 ? active : "";
}

const HOP_STATES: Readonly<Record<string, readonly [HopState, string]>> = {
  active: ["active", "is active"],
  standby: ["standby", "is on standby"],
  offline: ["broken", "is not forwarding"],
  disabled: ["off", "is disabled"],
  offered: ["advertised", "advertises it"],
};

/** An unrecognized state from a newer controller is treated as not forwarding. */
function hopStateOf({ state, fault }: Route): readonly [HopState, string] {
  const [hopState, text] = HOP_STATES[state] ?? ["off", state];
  if (!fault) return [hopState, text];
  if (hopState === "active") return ["broken", "has a forwarding fault"];
  return hopState === "standby" ? ["unready", "is not ready for failover"] : [hopState, text];
}

/** Prefixes the machine's name unless the fault starts with it. */
const faultOf = ({ via, fault }: Route) =>
  !fault || fault.detail.startsWith(`${via} `) ? (fault?.detail ?? "") : `${via}: ${fault.detail}`;

export function routeHop(route: Route): Hop {
  const [hopState, text] = hopStateOf(route);
  return { key: route.via, name: route.via, nodeId: route.viaId, hopState, text, remedy: faultOf(route) };
}

/** A site's tunnel may be down although its vrouter is healthy. */
function siteVrouter(active: Hop, { state, changedAt, remote }: Site): Hop {
  if (state === "connected") return active;
  const remedy = `The site's router at ${remote} must initiate the IPsec tunnel to the gateway`;
  if (state === "waiting" && !changedAt)
    return { ...active, hopState: "pending", text: "is waiting for the site to connect", remedy };
  return { ...active, hopState: "broken", text: "has no tunnel to the site", remedy };
}

/** A route through the gateway has the gateway's vrouters. */
export function routeVrouters(route: Route, gateway: Gateway, known: Known, site: Site | undefined): Hop[] {
  const [hopState, text] = hopStateOf(route);
  return gatewayHops(gateway, known, site ? "is active (IPsec)" : "is active").map((hop) => {
    if (hop.hopState !== "active") return hop;
    if (hopState !== "active") return { ...hop, hopState, text, remedy: route.fault?.detail ?? "" };
    return site ? siteVrouter(hop, site) : hop;
  });
}

const WORST: readonly HopState[] = ["broken", "unready", "pending", "active", "standby", "advertised", "off"];

/** Summarizes a hop that serves several paths by its worst state. */
export function summarizeHop(parts: readonly Hop[]): Pick<Hop, "hopState" | "text"> | undefined {
  const hopState = WORST.find((each) => parts.some((part) => part.hopState === each));
  const same = parts.filter((part) => part.hopState === hopState);
  const [first] = same;
  if (!first || parts.length === 1) return first;
  if (hopState === "active") return { hopState, text: `is active for ${plural(same.length, "route")}` };
  if (hopState === "standby") return { hopState, text: `is standby for ${plural(same.length, "route")}` };
  if (hopState === "broken" && same.length < parts.length) {
    return { hopState, text: `${count(same.length)} of ${count(parts.length)} routes down` };
  }
  return first;
}
