/** Counts the machines that match a selector, from the loaded lists. */
import type { Cvlan, Node } from "../../api/types";
import type { DeletedName } from "../../gen/cvlan/v1/consequence";
import type { Group } from "../../gen/cvlan/v1/group";
import { addressIsIn } from "../../lib/address";
import { remember } from "../../lib/remember";
import { conditions } from "./words";

export interface Machines {
  nodes: readonly Pick<Node, "name" | "cvlanId" | "tags" | "ipv4" | "ipv6" | "owner">[];
  /** False if a large tenant is only partly loaded. */
  complete: boolean;
  total: number;
  cvlans: readonly Pick<Cvlan, "id" | "name" | "nodeCount">[];
  groups: readonly Pick<Group, "name" | "nodes" | "users">[];
  deleted?: readonly DeletedName[];
}

type Holds = (node: Machines["nodes"][number]) => boolean;

/** Returns undefined if the condition cannot be evaluated locally. */
function holdsOf(condition: string, { cvlans }: Machines): Holds | undefined {
  if (condition === "any") return () => true;
  if (/^[\d.]+\/\d+$|^[\da-f:.]+:[\da-f:.]*\/\d+$/.test(condition)) {
    return ({ ipv4, ipv6 }) => addressIsIn(ipv4, condition) || addressIsIn(ipv6, condition);
  }
  const [kind = "", name = ""] = condition.split(":");
  if (kind === "tag") return ({ tags }) => tags.includes(name);
  if (kind !== "cvlan") return undefined;
  const id = cvlans.find((cvlan) => cvlan.name === name)?.id;
  return id === undefined ? undefined : ({ cvlanId }) => cvlanId === id;
}

/** Cached, because many rules use the same tags. */
const byTag = remember(({ nodes }: Pick<Machines, "nodes">) => {
  const counts = new Map<string, number>();
  for (const { tags } of nodes) for (const tag of tags) counts.set(tag, (counts.get(tag) ?? 0) + 1);
  return counts;
});

/** Returns undefined if the count is unknown or meaningless, as for a single machine. */
export function machinesNamed(selector: string, machines: Machines): number | undefined {
  const all = conditions(selector);
  const [only = ""] = all;
  if (all.length === 1) {
    if (only === "any") return machines.total;
    if (only.startsWith("group:")) {
      const group = machines.groups.find(({ name }) => `group:${name}` === only);
      // The machines of its users count too, and only the controller knows them.
      return group?.users ? undefined : group?.nodes;
    }
    if (only.startsWith("cvlan:")) return machines.cvlans.find(({ name }) => `cvlan:${name}` === only)?.nodeCount;
  }
  if (all.length === 1 && only.startsWith("tag:") && machines.complete) {
    return byTag({ nodes: machines.nodes }).get(only.slice("tag:".length)) ?? 0;
  }
  const tests = all.map((condition) => holdsOf(condition, machines));
  if (!machines.complete || tests.includes(undefined)) return undefined;
  return machines.nodes.filter((node) => tests.every((holds) => holds?.(node))).length;
}
