/** The way into a network elsewhere: routes, and the tunnel to a site. Pure. */
import type { Route } from "../../gen/cvlan/v1/route";
import type { Site } from "../../gen/cvlan/v1/site";
import type { Gateway } from "../../gen/cvlan/v1/vrouter";
import type { Tone } from "../../kit/state";
import { type Carrier, type Known, routeCarrier, routeVrouters, waitedFor } from "./carriers";
import type { Way } from "./way";

export const isInternet = ({ prefix }: Route) => prefix.endsWith("/0");

interface Around extends Known {
  /** Of the same network. */
  gateway: Gateway | undefined;
  site: Site | undefined;
}

/** Routes of a network to the same place, the oldest first. */
export function wayOut(routes: readonly [Route, ...Route[]], { gateway, site, ...known }: Around): Way {
  const [first] = routes;
  const isExit = isInternet(first);
  const named = routes.find(({ description }) => description)?.description;
  const carriers = routes.flatMap((route) =>
    gateway?.nodeId === route.viaId ? routeVrouters(route, gateway, known, site) : [routeCarrier(route)],
  );
  const home = site && gateway ? waitedFor(gateway, known) : "";
  const name = site?.name ?? named ?? (isExit ? "Internet" : "");
  const way = (tone: Tone, text: string, remedy = ""): Way => ({
    ...{ key: first.id, cvlanId: first.cvlanId, tone, text, remedy, place: first.prefix, carriers, isExit },
    ...{ name, end: name || first.prefix, route: first },
    loss: isExit ? "machines that use this exit node lose internet access" : "the subnet becomes unreachable",
    left: home && `the site's router depends on ${home}`,
  });
  const having = (duty: Carrier["duty"]) => carriers.find((carrier) => carrier.duty === duty);
  const carrier = having("carries");
  if (carrier) {
    if (isExit) return way("ok", "Online, for machines that select this exit node");
    const [ready, unable] = [having("ready"), having("unable")];
    if (ready) return way("ok", `Online. If ${carrier.name} fails, ${ready.name} takes over`);
    return unable
      ? way("warn", "Online, but the standby is not ready for failover", unable.remedy)
      : way("ok", "Online");
  }
  const broken = having("broken");
  if (broken) return way("bad", brokenWords(routes, site), broken.remedy);
  const waiting = having("waits");
  if (waiting) return way("wait", `${waiting.name} ${waiting.text}`, waiting.remedy);
  const offer = routes.find(({ state }) => state === "offered");
  if (!offer) return way("off", "Disabled");
  return { ...way("wait", `${offer.via} advertises this route, which is awaiting approval`), offer };
}

function brokenWords(routes: readonly Route[], site: Site | undefined): string {
  if (site?.state === "waiting") return "The tunnel to the site is down";
  return routes.some(({ state }) => state === "active") ? "Forwarding fails" : "Unreachable";
}
