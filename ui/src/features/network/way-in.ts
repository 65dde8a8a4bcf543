/** The way of phones, printers and other devices into a network: its gateway. Pure. */
import type { Gateway } from "../../gen/cvlan/v1/vrouter";
import type { Tone } from "../../kit/state";
import { plural } from "../../lib/format";
import { gatewayCarriers, type Known, waitedFor } from "./carriers";
import type { Way } from "./way";

/** Why some packets do not pass through a gateway that works, and what to do. */
function lacksOf({ endpoint, activeEndpoint, active, vrouters, oldMachines }: Gateway) {
  const lacks: { text: string; remedy: string }[] = [];
  if (endpoint !== activeEndpoint) {
    const home = vrouters.find((name) => name !== active) ?? active;
    const remedy = `They send to ${endpoint}, and the gateway is at ${activeEndpoint} until it fails back to ${home}`;
    lacks.push({ text: `devices behind NAT depend on ${home}`, remedy });
  }
  const [old, ...more] = oldMachines;
  if (old) {
    const unreached = more.length > 0 ? `${old} and ${plural(more.length, "more machine")}` : old;
    lacks.push({
      text: `devices cannot reach ${unreached}`,
      remedy: "Update the agent on those machines; it is too old",
    });
  }
  return lacks;
}

export function wayIn(gateway: Gateway, known: Known): Way {
  const { cvlanId, endpoint, active, deviceCount: devices } = gateway;
  const many = plural(devices, "device");
  const carriers = gatewayCarriers(gateway, known, devices === 0 ? "has no devices yet" : `serves ${many}`);
  const first = carriers.find(({ name }) => name === active);
  const second = carriers.find(({ name }) => name !== active);
  const loss = devices === 0 ? "no device can connect" : `${many} ${devices === 1 ? "loses" : "lose"} connectivity`;
  const home = devices === 0 ? "" : waitedFor(gateway, known);
  const left = home && `devices behind NAT depend on ${home}`;
  const way = (tone: Tone, text: string, ...remedies: string[]): Way => ({
    ...{ key: `gateway ${cvlanId}`, cvlanId, name: "Gateway", place: endpoint, tone, text, carriers, loss, left },
    ...{ end: many, isExit: false, remedy: remedies.filter(Boolean).join(". ") },
  });
  if (first?.duty === "broken") return way("bad", `Down: ${loss}`, first.remedy);
  if (first?.duty !== "carries") return way("wait", `Waiting for ${active}`, first?.remedy ?? "");
  const lacks = devices === 0 ? [] : lacksOf(gateway);
  const now = ["Online", ...lacks.map(({ text }) => text)].join(", but ");
  const remedies = lacks.map(({ remedy }) => remedy);
  const tone = lacks.length > 0 ? "warn" : "ok";
  if (!second) return way(tone, `${now}. If ${active} fails, ${loss}: there is no standby vrouter`, ...remedies);
  if (second.duty !== "ready")
    return way("warn", `${now}. If ${active} fails now, ${loss}`, ...remedies, second.remedy);
  return way(tone, `${now}. If ${active} fails, ${second.name} takes over${left && `; ${left}`}`, ...remedies);
}
