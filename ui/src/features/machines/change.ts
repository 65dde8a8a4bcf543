/** Atomic bulk changes of machines. */
import { request } from "../../api/session";
import type { Node } from "../../api/types";
import type { GroupUpdateRequest } from "../../gen/cvlan/v1/group";
import type { NodeBulkChangeRequest } from "../../gen/cvlan/v1/node";
import { segment } from "../../live/list";

/** The controller's limit for one bulk change, and for the members of a group. */
export const CHANGED_MAX = 10_000;
/** New members of a group in one request. */
export const GROUPED_MAX = 1_000;

export type Change =
  | { what: "tags"; add: string[]; remove: string[] }
  /** By id. */
  | { what: "group"; groupId: string }
  | { what: "status"; status: "active" | "disabled" }
  | { what: "approve" }
  | { what: "delete" };

interface ChangeRequest {
  /** Relative to the tenant's path. */
  path: string;
  body: Partial<NodeBulkChangeRequest> | Partial<GroupUpdateRequest>;
}

function bodyOf(change: Exclude<Change, { what: "group" }>): Partial<NodeBulkChangeRequest> {
  if (change.what === "tags") return { addTags: change.add, removeTags: change.remove };
  if (change.what === "approve") return { approve: true };
  return change.what === "status" ? { status: change.status } : { delete: true };
}

/** Returns a single request, except for group additions, which are batched. */
export function changeRequests(change: Change, ids: readonly string[]): ChangeRequest[] {
  if (change.what !== "group") return [{ path: "nodes", body: { nodes: [...ids], ...bodyOf(change) } }];
  const path = `groups/${segment(change.groupId)}`;
  return Array.from({ length: Math.ceil(ids.length / GROUPED_MAX) }, (_, part) => ({
    path,
    body: { addNodes: ids.slice(part * GROUPED_MAX, (part + 1) * GROUPED_MAX) },
  }));
}

export async function nodesChange(
  tenantId: string,
  nodes: readonly Node[],
  change: Change,
  reason: string,
): Promise<void> {
  const ids = nodes.map(({ id }) => id);
  for (const { path, body } of changeRequests(change, ids)) {
    await request("PATCH", `/tenants/${segment(tenantId)}/${path}`, { body, reason });
  }
}
