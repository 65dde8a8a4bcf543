/** The ingress and egress paths of networks. Pure. */
import type { Route } from "../../gen/cvlan/v1/route";
import type { Site } from "../../gen/cvlan/v1/site";
import type { Gateway } from "../../gen/cvlan/v1/vrouter";
import { toneCompare } from "../../kit/state";
import { gatewayPath } from "./gateway-path";
import type { Known } from "./hops";
import type { Path } from "./path";
import { isInternet, routePath } from "./route-path";

export interface Paths {
  ingress: Path[];
  egress: Path[];
}

interface Sources extends Known {
  gateways: readonly Gateway[];
  routes: readonly Route[];
  sites: readonly Site[];
}

export function pathsOf({ gateways, routes, sites, ...known }: Sources): Paths {
  const targets = new Map<string, [Route, ...Route[]]>();
  for (const route of routes) {
    const target = isInternet(route) ? route.id : `${route.cvlanId} ${route.prefix}`;
    const same = targets.get(target);
    if (same) same.push(route);
    else targets.set(target, [route]);
  }
  const egress = [...targets.values()].map((same) => {
    const [{ cvlanId, prefix }] = same;
    const gateway = gateways.find((each) => each.cvlanId === cvlanId);
    const site = sites.find((each) => each.cvlanId === cvlanId && each.network === prefix);
    return routePath(same, { ...known, gateway, site });
  });
  return {
    ingress: gateways.map((gateway) => gatewayPath(gateway, known)),
    egress: egress.sort(
      (a, b) => toneCompare(a.tone, b.tone) || a.target.localeCompare(b.target, "en", { numeric: true }),
    ),
  };
}

export function pathsOfNetwork({ ingress, egress }: Paths, cvlanId: string): Paths {
  const isHere = (path: Path) => path.cvlanId === cvlanId;
  return { ingress: ingress.filter(isHere), egress: egress.filter(isHere) };
}

/** Returns the path with the most severe state. */
export const worstPath = ({ ingress, egress }: Paths): Path | undefined =>
  [...ingress, ...egress].sort((a, b) => toneCompare(a.tone, b.tone))[0];
