import { describe, expect, it } from "vitest";
import type { LogEvent } from "../api/types";
import { snapshotFold } from "../live/fold";
import { event, nodeDeleted, TENANT_ID } from "./fixtures";
import { FOLDS } from "./registry";

const group = { id: "g1", tenantId: TENANT_ID, name: "eu", description: "", nodes: 2, users: 1, revision: "9" };
const of = (body: Record<string, unknown>) => event(11, { group: body });

function folded(noun: string, args: string[], items: object[], change: LogEvent) {
  const fold = FOLDS[noun];
  if (!fold) throw new Error(noun);
  return snapshotFold<object>({ seq: 10, items, complete: true }, [change], fold, args)?.items;
}

describe("groups", () => {
  it.each<[string, LogEvent, object[] | undefined]>([
    // Only the controller knows the members' names, so the list is fetched again.
    ["created", of({ created: { groupId: "g2", name: "us", nodeIds: ["n1"] } }), undefined],
    ["other members", of({ updated: { groupId: "g1", addedNodeIds: ["n3"], removedUserIds: ["u1"] } }), undefined],
    ["a node is renamed", event(11, { node: { updated: { nodeId: "n1", name: "www" } } }), undefined],
    ["deleted", of({ deleted: { groupId: "g1" } }), []],
    ["a node that may be a member is deleted", nodeDeleted(11, "n1"), undefined],
    ["another tenant's", { ...of({ deleted: { groupId: "g1" } }), tenantId: "t2" }, [group]],
  ])("%s", (_, change, items) => expect(folded("groups", [TENANT_ID], [group], change)).toEqual(items));
});

describe("the members of a group", () => {
  const web = { kind: "node", id: "n1", name: "web" };
  it.each<[string, LogEvent, object[] | undefined]>([
    ["others come", of({ updated: { groupId: "g1", addedNodeIds: ["n2"] } }), undefined],
    ["others come to another group", of({ updated: { groupId: "g2", addedNodeIds: ["n2"] } }), [web]],
    ["a member is renamed", event(11, { node: { updated: { nodeId: "n1", name: "www" } } }), [{ ...web, name: "www" }]],
    ["a member is deleted", nodeDeleted(11, "n1"), []],
  ])("%s", (_, change, items) => expect(folded("group-members", [TENANT_ID, "g1"], [web], change)).toEqual(items));
});
