import { POLICY_NODE } from "../../gen/api";
import type { Chain } from "../../gen/cvlan/v1/policy";
import { endHref, endName } from "../access/external";
import type { Target } from "../find";
import { chainText, commandsSplit, stopOf } from "./model";
import { chainHref, nameIn } from "./params";

/** The chain is on the page of the destination, or of the source if the destination is not a machine. */
function hrefOf(tenant: string, { from = POLICY_NODE, to = POLICY_NODE }: Chain, port: string): string {
  if (!to.external) return chainHref(tenant, to, { end: "from", other: nameIn(to.cvlan, from), port });
  return from.external ? endHref(tenant, to) : chainHref(tenant, from, { end: "to", other: endName(to), port });
}

export function chainTarget(tenant: string, chain: Chain, port: string): Target {
  const href = hrefOf(tenant, chain, port);
  const remedy = commandsSplit(stopOf(chain)?.remedy ?? "").map(({ text }) => text);
  return { kind: "connectivity", name: chainText(chain), more: remedy.join(""), href };
}
