/** The question about a chain. It stands in the address of a machine's page: #/acme/prod/db?from=web&port=tcp/5432. */
import type { PolicyNode } from "../../gen/cvlan/v1/policy";
import { type Route, routeHref } from "../../lib/route";

/** The end of the chain at which the other machine is. */
export type End = "from" | "to";

export interface Asked {
  end: End;
  /** The other machine: web, web.lab in another network, or an id. Or a subnet, an address or internet. Empty: none yet. */
  other: string;
  /** As tcp/5432, or the name of a service. Empty: all ports. */
  port: string;
}

export function chainAsked({ query }: Pick<Route, "query">): Asked {
  const asked = new URLSearchParams(query);
  const [from, to] = [asked.get("from") ?? "", asked.get("to") ?? ""];
  return { end: to && !from ? "to" : "from", other: from || to, port: asked.get("port") ?? "" };
}

type Machine = Pick<PolicyNode, "name" | "cvlan" | "external">;

/** `machine` is the one whose page it is. */
export const chainHref = (tenant: string, machine: Machine, { end, other, port }: Asked) =>
  routeHref(tenant, machine.cvlan, machine.name, { [end]: other, port });

/** What a machine is called on the page of a machine in `network`. */
export const nameIn = (network: string, { name, cvlan, external }: Machine) =>
  external || cvlan === network ? name : `${name}.${cvlan}`;
