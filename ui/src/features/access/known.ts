import type { Tenant } from "../../api/types";
import { remember } from "../../lib/remember";
import { useCvlans } from "../cvlan/model";
import { useGroups } from "../group";
import { useNodes } from "../node/api";
import { useDeletedNames } from "./api";
import type { Machines } from "./count";

const NONE: readonly never[] = [];
/** Returns the same object while nothing changes, so that derived values are computed once. */
const cachedMachines = remember((machines: Machines) => machines);

export function useMachinesNamed(tenant: Tenant): Machines {
  const nodes = useNodes(tenant.id).data;
  return cachedMachines({
    nodes: nodes?.items ?? NONE,
    complete: nodes?.complete ?? false,
    total: tenant.nodeCount,
    cvlans: useCvlans(tenant.id).data?.items ?? NONE,
    groups: useGroups(tenant.id).data?.items ?? NONE,
    deleted: useDeletedNames(tenant.id).data?.items[0]?.items ?? NONE,
  });
}

/** Suggestions for a selector field. Machines come last, because the field shows only the first matches. */
export function selectorsKnown({ nodes, cvlans, groups }: Machines, external: readonly string[] = []): string[] {
  const tags = new Set(nodes.flatMap((node) => node.tags));
  const owners = new Set(nodes.flatMap(({ owner }) => owner ?? []));
  // A name that occurs in several networks must be qualified.
  const names = new Map<string, number>();
  for (const { name } of nodes) names.set(name, (names.get(name) ?? 0) + 1);
  const networkOf = new Map(cvlans.map(({ id, name }) => [id, name]));
  const nodeNames = nodes.map(({ name, cvlanId }) =>
    names.get(name) === 1 ? name : `${name}.${networkOf.get(cvlanId) ?? ""}`,
  );
  return [
    ...["any", "same-cvlan"],
    ...(owners.size > 0 ? ["same-user", "is:personal"] : []),
    ...groups.map(({ name }) => `group:${name}`),
    ...[...tags].sort().map((tag) => `tag:${tag}`),
    ...cvlans.map(({ name }) => `cvlan:${name}`),
    ...[...owners].sort().map((owner) => `user:${owner}`),
    ...external,
    ...nodeNames.map((name) => `node:${name}`),
  ];
}
