/** Atomic bulk changes of machines. */
import { call } from "../../api/call";
import type { Node } from "../../api/types";
import * as api from "../../gen/api";
import type { NodeBulkChangeRequest } from "../../gen/cvlan/v1/node";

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

function bodyOf(change: Exclude<Change, { what: "group" }>): Partial<NodeBulkChangeRequest> {
  if (change.what === "tags") return { addTags: change.add, removeTags: change.remove };
  if (change.what === "approve") return { approve: true };
  return change.what === "status" ? { status: change.status } : { delete: true };
}

/** Sends a single request, except for group additions, which are batched. */
export async function nodesChange(
  tenant: string,
  nodes: readonly Node[],
  change: Change,
  reason: string,
): Promise<void> {
  const ids = nodes.map(({ id }) => id);
  if (change.what !== "group") {
    await call(api.nodeBulkUpdate, { tenant }, { body: { nodes: ids, ...bodyOf(change) }, reason });
    return;
  }

  for (let start = 0; start < ids.length; start += GROUPED_MAX) {
    const body = { addNodes: ids.slice(start, start + GROUPED_MAX) };
    await call(api.groupUpdate, { tenant, group: change.groupId }, { body, reason });
  }
}
