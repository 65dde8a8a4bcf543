/** Egress paths: routes and site tunnels. Pure. */
import type { Route } from "../../gen/cvlan/v1/route";
import type { Site } from "../../gen/cvlan/v1/site";
import type { Gateway } from "../../gen/cvlan/v1/vrouter";
import type { Tone } from "../../kit/state";
import { type Hop, type Known, pinnedVrouter, routeHop, routeVrouters } from "./hops";
import type { Path } from "./path";

export const isInternet = ({ prefix }: Route) => prefix.endsWith("/0");

interface Around extends Known {
  /** The gateway of the same network. */
  gateway: Gateway | undefined;
  site: Site | undefined;
}

/** `routes` have the same prefix and are ordered oldest first. */
export function routePath(routes: readonly [Route, ...Route[]], { gateway, site, ...known }: Around): Path {
  const [first] = routes;
  const isExit = isInternet(first);
  const named = routes.find(({ description }) => description)?.description;
  const hops = routes.flatMap((route) =>
    gateway?.nodeId === route.viaId ? routeVrouters(route, gateway, known, site) : [routeHop(route)],
  );
  const pinned = site && gateway ? pinnedVrouter(gateway, known) : "";
  const name = site?.name ?? named ?? (isExit ? "Internet" : "");
  const path = (tone: Tone, text: string, remedy = ""): Path => ({
    ...{ key: first.id, cvlanId: first.cvlanId, tone, text, remedy, target: first.prefix, hops, isExit },
    ...{ name, end: name || first.prefix, route: first },
    loss: isExit ? "machines that use this exit node lose internet access" : "the subnet becomes unreachable",
    left: pinned && `the site's router depends on ${pinned}`,
  });
  const having = (hopState: Hop["hopState"]) => hops.find((hop) => hop.hopState === hopState);
  const hop = having("active");
  if (hop) {
    if (isExit) return path("ok", "Online, for machines that select this exit node");
    const [ready, unable] = [having("standby"), having("unready")];
    if (ready) return path("ok", `Online. If ${hop.name} fails, ${ready.name} takes over`);
    return unable
      ? path("warn", "Online, but the standby is not ready for failover", unable.remedy)
      : path("ok", "Online");
  }
  const broken = having("broken");
  if (broken) return path("bad", brokenWords(routes, site), broken.remedy);
  const waiting = having("pending");
  if (waiting) return path("wait", `${waiting.name} ${waiting.text}`, waiting.remedy);
  const offer = routes.find(({ state }) => state === "offered");
  if (!offer) return path("off", "Disabled");
  return { ...path("wait", `${offer.via} advertises this route, which is awaiting approval`), offer };
}

function brokenWords(routes: readonly Route[], site: Site | undefined): string {
  if (site?.state === "waiting") return "The tunnel to the site is down";
  return routes.some(({ state }) => state === "active") ? "Forwarding fails" : "Unreachable";
}
