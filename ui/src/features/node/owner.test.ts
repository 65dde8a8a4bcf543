import { expect, it } from "vitest";
import { NODE } from "../../gen/api";
import { event, nodeCreated, TENANT_ID } from "../fixtures";
import { nodesOfColumns } from "./columns";
import { nodeFold } from "./model";
import { nodeCondition } from "./state";

const LAPTOP = { ...NODE, id: "n1", ownerId: "u1", owner: "ada" };

it.each([
  ["an approval", event(2, { node: { approved: { nodeId: "n1" } } }), true],
  ["an expiry", event(2, { node: { keyExpired: { nodeId: "n1" } } }), true],
  ["a renewal", event(2, { node: { keyRenewed: { nodeId: "n1" } } }), true],
  ["a new owner", event(2, { node: { ownerChanged: { nodeId: "n1" } } }), true],
  ["a user's new machine", nodeCreated(2, "n2", { authorization: { ownerId: "u1" } }), true],
  ["disabling the owner", event(2, { user: { disabled: { userId: "u1" } } }), true],
  ["deleting the owner", event(2, { user: { deleted: { userId: "u1" } } }), true],
  ["disabling another user", event(2, { user: { disabled: { userId: "u2" } } }), false],
  ["another tenant's approval", event(2, { node: { approved: { nodeId: "n9" } } }, { tenantId: "t9" }), false],
])("the machines are read again after %s", (_, change, isRead) => {
  expect(nodeFold([LAPTOP], change, { args: [TENANT_ID, "", ""], complete: true }) === undefined).toBe(isRead);
});

it("a renewal replaces the cached node although its revision stays", () => {
  const wire = (expiry: string) => ({
    ...{ ids: ["n1", "n2"], revisionSteps: ["7", "1"] },
    owners: { texts: ["ada", ""], places: [] },
    keyExpiries: { texts: [expiry, ""], places: [] },
  });
  const before = nodesOfColumns("t1", wire("60"));
  const [laptop, server] = nodesOfColumns("t1", wire("120"), before);
  expect(laptop).toMatchObject({ owner: "ada", keyExpiresAt: "1970-01-01T00:02:00.000Z" });
  expect(server).toBe(before[1]);
  expect([server?.owner, server?.keyExpiresAt]).toEqual([undefined, undefined]);
});

it.each([
  ["pending_approval", "ada", "wait", "Awaiting approval"],
  ["expired", "ada", "warn", "Key expired"],
  ["owner_disabled", "ada", "off", "Owner disabled"],
  ["owner_disabled", undefined, "off", "Owner deleted"],
])("%s of the owner %s has a shape and a word", (state, owner, tone, text) => {
  expect(nodeCondition({ ...LAPTOP, state, owner })).toMatchObject({ tone, text });
});
