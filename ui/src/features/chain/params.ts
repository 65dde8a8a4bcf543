/** The parameters of a connectivity check, in the URL of a machine's page: #/acme/prod/db?from=web&port=tcp/5432. */
import type { PolicyNode } from "../../gen/cvlan/v1/policy";
import { type Route, routeHref } from "../../lib/route";

/** The end of the chain at which the other machine is. */
export type End = "from" | "to";

export interface ChainParams {
  end: End;
  /** A machine (web, web.lab or an id), a subnet, an address or internet. Empty until one is selected. */
  other: string;
  /** As tcp/5432, or the name of a service. Empty: all ports. */
  port: string;
}

export function chainParams({ query }: Pick<Route, "query">): ChainParams {
  const asked = new URLSearchParams(query);
  const [from, to] = [asked.get("from") ?? "", asked.get("to") ?? ""];
  return { end: to && !from ? "to" : "from", other: from || to, port: asked.get("port") ?? "" };
}

type Machine = Pick<PolicyNode, "name" | "cvlan" | "external">;

/** `machine` owns the page. */
export const chainHref = (tenant: string, machine: Machine, { end, other, port }: ChainParams) =>
  routeHref(tenant, machine.cvlan, machine.name, { [end]: other, port });

/** Qualifies the name of a machine outside `network`. */
export const nameIn = (network: string, { name, cvlan, external }: Machine) =>
  external || cvlan === network ? name : `${name}.${cvlan}`;
