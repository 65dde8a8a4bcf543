/** The query and the fold of a node's groups. */
import { useQuery } from "@tanstack/react-query";
import { requestJson } from "../../api/session";
import type { Node } from "../../api/types";
import type { Group, GroupList } from "../../gen/cvlan/v1/group";
import type { Fold, Snapshot } from "../../live/fold";
import { segment } from "../../live/list";
import { usePolling } from "../../live/live";

export const useNodeGroups = ({ tenantId, id }: Node) =>
  useQuery({
    queryKey: ["node-groups", tenantId, id],
    queryFn: async ({ signal }): Promise<Snapshot<Group>> => {
      const path = `/tenants/${segment(tenantId)}/nodes/${segment(id)}/groups`;
      const { body, seq } = await requestJson<GroupList>("GET", path, { signal });
      return { seq, items: body.items ?? [], complete: true };
    },
    refetchInterval: usePolling(),
  });

/** Scope: [tenant id, node id]. A node is also in the groups of its owner, so the controller has to decide. */
export const nodeGroupsFold: Fold<Group> = (items, event, { args: [tenantId, nodeId] }) => {
  const { updated, ownerChanged } = event.node ?? {};
  const isAffected = event.group || event.user?.deleted || (updated ?? ownerChanged)?.nodeId === nodeId;
  return event.tenantId === tenantId && isAffected ? undefined : items;
};
