/** Who carries the packets of a way, and who could take over: vrouters for a gateway, machines for routes. Pure. */
import type { Route } from "../../gen/cvlan/v1/route";
import type { Site } from "../../gen/cvlan/v1/site";
import type { Gateway, VRouter } from "../../gen/cvlan/v1/vrouter";
import type { Tone } from "../../kit/state";
import { count, plural } from "../../lib/format";

/**
 * `ready`: it takes over if the others fail. `unable`: it should be ready, and is not ready for failover. `broken`: packets
 * go to it and no further. `waits`: it has never carried anything, and is about to.
 */
export type Duty = "carries" | "ready" | "unable" | "broken" | "waits" | "offers" | "off";

export const DUTY_TONES: Readonly<Record<Duty, Tone>> = {
  ...{ carries: "ok", ready: "ok", unable: "bad", broken: "bad" },
  ...{ waits: "wait", offers: "wait", off: "off" },
};

export interface Carrier {
  /** In the address: the name of a machine, or vrouter.NAME. No name has a dot. */
  key: string;
  name: string;
  duty: Duty;
  /** What it does: is on standby, is not forwarding. */
  text: string;
  /** What to do if it is unable or broken, as the controller says it. */
  remedy: string;
  /** Of a machine. */
  nodeId?: string;
}

/** What the answer for a gateway leaves out. */
export interface Known {
  /** Nodes that are not connected. */
  offline: ReadonlySet<string>;
  /** Empty if the user may not see them. */
  vrouters: readonly VRouter[];
}

const vrouter = (name: string, duty: Duty, text: string, remedy = ""): Carrier => ({
  ...{ key: `vrouter.${name}`, name, duty, text, remedy },
});

function activeOf({ active, fault, nodeId }: Gateway, { offline }: Known, carries: string): Carrier {
  if (fault) return vrouter(active, "broken", "is not forwarding", fault.detail);
  if (!nodeId) {
    return vrouter(active, "waits", "has no key yet", `${active} generates the gateway key when it connects`);
  }
  // The controller names no fault of a gateway that has never been connected.
  if (offline.has(nodeId)) return vrouter(active, "waits", "is offline", `Check that vrouterd is running on ${active}`);
  return vrouter(active, "carries", carries);
}

function standbyOf(name: string, { standbyFault, standbyReady }: Gateway): Carrier {
  if (standbyFault) return vrouter(name, "unable", "is not ready for failover", standbyFault.detail);
  if (!standbyReady) return vrouter(name, "unable", "has no key yet", `${name} has not received the gateway key yet`);
  return vrouter(name, "ready", "is on standby");
}

/** By name: after a takeover each vrouter stays in its place. */
export const gatewayCarriers = (gateway: Gateway, known: Known, carries: string): Carrier[] =>
  gateway.vrouters
    .toSorted()
    .map((name) => (name === gateway.active ? activeOf(gateway, known, carries) : standbyOf(name, gateway)));

/**
 * The vrouter that devices behind NAT and routers of sites wait for after a takeover: they send only to the address in their
 * settings. Empty if this address moves with the gateway, and if the user may not see the vrouters.
 */
export function waitedFor({ vrouters, active, endpoint, activeEndpoint }: Gateway, known: Known): string {
  const places = known.vrouters.filter(({ name }) => vrouters.includes(name)).map((each) => each.endpoint);
  return endpoint === activeEndpoint && new Set(places).size > 1 ? active : "";
}

const DUTIES: Readonly<Record<string, readonly [Duty, string]>> = {
  active: ["carries", "is active"],
  standby: ["ready", "is on standby"],
  offline: ["broken", "is not forwarding"],
  disabled: ["off", "is disabled"],
  offered: ["offers", "advertises it"],
};

/** A state that this page does not know, from a newer controller, is no promise that packets pass. */
function dutyOf({ state, fault }: Route): readonly [Duty, string] {
  const [duty, text] = DUTIES[state] ?? ["off", state];
  if (!fault) return [duty, text];
  if (duty === "carries") return ["broken", "has a forwarding fault"];
  return duty === "ready" ? ["unable", "is not ready for failover"] : [duty, text];
}

/** A machine says of itself: its firewall drops forwarded packets. */
const faultOf = ({ via, fault }: Route) =>
  !fault || fault.detail.startsWith(`${via} `) ? (fault?.detail ?? "") : `${via}: ${fault.detail}`;

export function routeCarrier(route: Route): Carrier {
  const [duty, text] = dutyOf(route);
  return { key: route.via, name: route.via, nodeId: route.viaId, duty, text, remedy: faultOf(route) };
}

/** The active vrouter on the way to a site: the tunnel may be down although the vrouter works. */
function siteVrouter(active: Carrier, { state, changedAt, remote }: Site): Carrier {
  if (state === "connected") return active;
  const remedy = `The site's router at ${remote} must initiate the IPsec tunnel to the gateway`;
  if (state === "waiting" && !changedAt)
    return { ...active, duty: "waits", text: "is waiting for the site to connect", remedy };
  return { ...active, duty: "broken", text: "has no tunnel to the site", remedy };
}

/** A route through the gateway has the gateway's vrouters. */
export function routeVrouters(route: Route, gateway: Gateway, known: Known, site: Site | undefined): Carrier[] {
  const [duty, text] = dutyOf(route);
  return gatewayCarriers(gateway, known, site ? "is active (IPsec)" : "is active").map((carrier) => {
    if (carrier.duty !== "carries") return carrier;
    if (duty !== "carries") return { ...carrier, duty, text, remedy: route.fault?.detail ?? "" };
    return site ? siteVrouter(carrier, site) : carrier;
  });
}

const WORST: readonly Duty[] = ["broken", "unable", "waits", "carries", "ready", "offers", "off"];

/** What a carrier of several ways does, in a few words: the worst of it. */
export function carrierSummary(parts: readonly Carrier[]): Pick<Carrier, "duty" | "text"> | undefined {
  const duty = WORST.find((each) => parts.some((part) => part.duty === each));
  const same = parts.filter((part) => part.duty === duty);
  const [first] = same;
  if (!first || parts.length === 1) return first;
  if (duty === "carries") return { duty, text: `is active for ${plural(same.length, "route")}` };
  if (duty === "ready") return { duty, text: `is standby for ${plural(same.length, "route")}` };
  if (duty === "broken" && same.length < parts.length) {
    return { duty, text: `${count(same.length)} of ${count(parts.length)} routes down` };
  }
  return first;
}
