/** External addresses: subnets and the internet, as selectors and as the ends of a question. */
import type { Policy, PolicyNode, PolicySubnet } from "../../gen/cvlan/v1/policy";
import type { Route } from "../../gen/cvlan/v1/route";
import { ROUTE_ACCESS, routeHref } from "../../lib/route";

export const INTERNET = "internet";

export const subnetsOf = (policy: Policy | undefined): PolicySubnet[] => policy?.subnets?.items ?? [];

/** Returns true for `subnet:NAME`, `subnet:CIDR` and `internet`. */
export const isExternal = (term: string): boolean => term === INTERNET || term.startsWith("subnet:");

/** The selector for the addresses behind a route. A default route leads to the internet. */
export const prefixSelector = (prefix: string): string => (prefix.endsWith("/0") ? INTERNET : `subnet:${prefix}`);

/** The prefixes of routes, sorted and unique, without default routes. */
export const routedPrefixes = (routes: readonly Pick<Route, "prefix">[]): string[] =>
  [...new Set(routes.map(({ prefix }) => prefix))]
    .filter((prefix) => !prefix.endsWith("/0"))
    .sort((a, b) => a.localeCompare(b, "en", { numeric: true }));

/** Suggestions for a field: the internet, named subnets, and the prefixes of routes. */
export const externalSelectors = (policy: Policy | undefined, routes: readonly Pick<Route, "prefix">[]): string[] => [
  INTERNET,
  ...subnetsOf(policy).map(({ name }) => `subnet:${name}`),
  ...routedPrefixes(routes).map(prefixSelector),
];

/** Identifies an end in a request. The name of external addresses may list exclusions, and their id is their router's. */
export const endOf = (node: PolicyNode | undefined): string => node?.external || node?.id || "";

/** The name of an end. For a single address the response has its router's name, and the address in `external`. */
export const endName = (node: PolicyNode | undefined): string =>
  node?.external && node.id ? node.external.replace(/^subnet:|\/\d+$/g, "") : (node?.name ?? "");

/** The page that lists who can reach external addresses. Several CVLANs may route a prefix, so `cvlan` narrows it. */
export function whoHref(tenant: string, selector: string, cvlan = ""): string {
  const to = cvlan && !selector.includes("cvlan:") ? `${selector}+cvlan:${cvlan}` : selector;
  return routeHref(tenant, ROUTE_ACCESS, "", { show: "subnets", to });
}

export const endHref = (tenant: string, { name, cvlan, external }: PolicyNode): string =>
  external ? whoHref(tenant, external, cvlan) : routeHref(tenant, cvlan, name);
