/** The ingress path of a network: its gateway. Pure. */
import type { Gateway } from "../../gen/cvlan/v1/vrouter";
import type { Tone } from "../../kit/state";
import { plural } from "../../lib/format";
import { gatewayHops, type Known, pinnedVrouter } from "./hops";
import type { Path } from "./path";

/** Partial outages of an online gateway, with their remedies. */
function outagesOf({ endpoint, activeEndpoint, active, vrouters, oldMachines }: Gateway) {
  const outages: { text: string; remedy: string }[] = [];
  if (endpoint !== activeEndpoint) {
    const pinned = vrouters.find((name) => name !== active) ?? active;
    const remedy = `They send to ${endpoint}, and the gateway is at ${activeEndpoint} until it fails back to ${pinned}`;
    outages.push({ text: `devices behind NAT depend on ${pinned}`, remedy });
  }
  const [old, ...more] = oldMachines;
  if (old) {
    const unreached = more.length > 0 ? `${old} and ${plural(more.length, "more machine")}` : old;
    outages.push({
      text: `devices cannot reach ${unreached}`,
      remedy: "Upgrade the agent on those machines; it is too old",
    });
  }
  return outages;
}

export function gatewayPath(gateway: Gateway, known: Known): Path {
  const { cvlanId, endpoint, active, deviceCount: devices } = gateway;
  const many = plural(devices, "device");
  const hops = gatewayHops(gateway, known, devices === 0 ? "has no devices yet" : `serves ${many}`);
  const first = hops.find(({ name }) => name === active);
  const second = hops.find(({ name }) => name !== active);
  const loss = devices === 0 ? "no device can connect" : `${many} ${devices === 1 ? "loses" : "lose"} connectivity`;
  const pinned = devices === 0 ? "" : pinnedVrouter(gateway, known);
  const left = pinned && `devices behind NAT depend on ${pinned}`;
  const path = (tone: Tone, text: string, ...remedies: string[]): Path => ({
    ...{ key: `gateway ${cvlanId}`, cvlanId, name: "Gateway", target: endpoint, tone, text, hops, loss, left },
    ...{ end: many, isExit: false, remedy: remedies.filter(Boolean).join(". ") },
  });
  if (first?.hopState === "broken") return path("bad", `Down: ${loss}`, first.remedy);
  if (first?.hopState !== "active") return path("wait", `Waiting for ${active}`, first?.remedy ?? "");
  const outages = devices === 0 ? [] : outagesOf(gateway);
  const now = ["Online", ...outages.map(({ text }) => text)].join(", but ");
  const remedies = outages.map(({ remedy }) => remedy);
  const tone = outages.length > 0 ? "warn" : "ok";
  if (!second) return path(tone, `${now}. If ${active} fails, ${loss}: there is no standby vrouter`, ...remedies);
  if (second.hopState !== "standby")
    return path("warn", `${now}. If ${active} fails now, ${loss}`, ...remedies, second.remedy);
  return path(tone, `${now}. If ${active} fails, ${second.name} takes over${left && `; ${left}`}`, ...remedies);
}
