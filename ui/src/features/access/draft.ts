/** A link that opens the form for a new rule with its fields filled in. */
import { words } from "../../lib/format";
import { ROUTE_ACCESS, routeHref } from "../../lib/route";

export type RuleDraft = Record<"from" | "to" | "ports", readonly string[]>;

export const draftHref = (tenant: string, { from, to, ports }: RuleDraft) =>
  routeHref(tenant, ROUTE_ACCESS, "", { new: "rule", from: from.join(), to: to.join(), ports: ports.join() });

export function draftParse(query: string): RuleDraft | undefined {
  const params = new URLSearchParams(query);
  const list = (name: string) => [...new Set(words(params.get(name) ?? ""))];
  return params.get("new") === "rule" ? { from: list("from"), to: list("to"), ports: list("ports") } : undefined;
}
