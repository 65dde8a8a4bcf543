import { expect, it } from "vitest";
import type { Node } from "../../api/types";
import { NODE } from "../../gen/api";
import { nodesOfColumns } from "./columns";

const WIRE = {
  ids: ["n1", "n2", "n3"],
  names: ["web", "db", "phone"],
  ipv4Steps: [String(0x0a000002), "1", "1"],
  revisionSteps: ["7", "1", "1"],
  createdS: [1, 1, 2],
  lastSeenS: [0, 60, 0],
  cvlanIds: { texts: ["c1"], places: [] },
  hostnames: { texts: ["web.example", "db.example", ""], places: [] },
  tags: { texts: ["", "eu lab"], places: [0, 1, 0] },
  statuses: { texts: ["active", "disabled"], places: [0, 1, 0] },
  exitIds: { texts: ["", "n1"], places: [0, 0, 1] },
  online: "100",
  ephemeral: "010",
  faults: [{ nodeId: "n1", faults: [{ code: "tunnel_down", detail: "start it", networks: [] }] }],
  health: [{ nodeId: "n1", health: { direct: 2 } as Node["health"] }],
};

it("columns become nodes", () => {
  const [web, db, phone] = nodesOfColumns("t1", WIRE);
  const shared = { ...NODE, tenantId: "t1", cvlanId: "c1" };
  expect(web).toEqual({
    ...{ ...shared, id: "n1", name: "web", ipv4: "10.0.0.2", revision: "7", hostname: "web.example", online: true },
    ...{ createdAt: "1970-01-01T00:00:01.000Z", faults: WIRE.faults[0]?.faults, health: { direct: 2 } },
  });
  expect(db).toMatchObject({
    ephemeral: true,
    tags: ["eu", "lab"],
    status: "disabled",
    lastSeenAt: "1970-01-01T00:01:00.000Z",
  });
  expect(phone).toMatchObject({ hostname: "", tags: [], exitId: "n1", exit: "web", online: false });
  expect(nodesOfColumns("t1", {})).toEqual([]);
});

it.each([
  ["nothing", WIRE, "n1 n2 n3"],
  ["a tag, and so the revision", { ...WIRE, revisionSteps: ["7", "3", "-1"] }, "n1 n3"],
  ["who is connected", { ...WIRE, online: "101" }, "n1 n2"],
  ["what a machine reports", { ...WIRE, faults: [] }, "n2 n3"],
  ["the order of the list", { ...WIRE, ids: [...WIRE.ids].reverse(), revisionSteps: ["9", "-1", "-1"] }, "n2"],
])("nodes stay the same objects: %s changed", (_, wire, same) => {
  const before = nodesOfColumns("t1", WIRE);
  const after = nodesOfColumns("t1", wire, before);
  expect(after.filter((node) => before.includes(node)).map(({ id }) => id)).toEqual(same.split(" "));
});

it("a node takes neither subnet nor SSH state from its neighbour", () => {
  const ipv4Steps = [String(0xc0a800ff), "1", "-2"];
  const sshDetails = { texts: ["a", "b"], places: [0, 0, 1] };
  const nodes = nodesOfColumns("t1", { ...WIRE, ipv4Steps, sshServers: { texts: ["off"], places: [] }, sshDetails });
  expect(nodes.map(({ ipv4 }) => ipv4)).toEqual(["192.168.0.255", "192.168.1.0", "192.168.0.254"]);
  expect(nodes.map(({ ssh }) => ssh?.detail)).toEqual(["a", "a", "b"]);
});
