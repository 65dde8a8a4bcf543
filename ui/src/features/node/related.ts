/** The query and the fold of a node's groups. */
import type { Node } from "../../api/types";
import * as api from "../../gen/api";
import type { Group } from "../../gen/cvlan/v1/group";
import type { Fold } from "../../live/fold";
import { useList } from "../../live/queries";

export const useNodeGroups = ({ tenantId, id }: Node) =>
  useList(["node-groups", tenantId, id], api.nodeGroupList, { tenant: tenantId, node: id });

/** Scope: [tenant id, node id]. A node is also in the groups of its owner, so the controller has to decide. */
export const nodeGroupsFold: Fold<Group> = (items, event, { args: [tenantId, nodeId] }) => {
  const { updated, ownerChanged } = event.node ?? {};
  const isAffected = event.group || event.user?.deleted || (updated ?? ownerChanged)?.nodeId === nodeId;
  return event.tenantId === tenantId && isAffected ? undefined : items;
};
