import { expect, it, onTestFinished, vi } from "vitest";
import * as session from "../../api/session";
import { NODE } from "../../gen/api";
import { type Change, GROUPED_MAX, nodesChange } from "./change";

const ids = (count: number) => Array.from({ length: count }, (_, at) => `n${at}`);

/** The requests that a change sends. Their paths are relative to the tenant's. */
async function changeRequests(change: Change, nodeIds: readonly string[]) {
  const sent: { path: string; body: unknown }[] = [];
  onTestFinished(() => void vi.restoreAllMocks());
  vi.spyOn(session, "requestJson").mockImplementation(async (_method, path, options) => {
    sent.push({ path: path.replace("/tenants/t/", ""), body: options?.body });
    return { body: {}, seq: 0, total: 0 };
  });
  const nodes = nodeIds.map((id) => ({ ...NODE, id }));
  await nodesChange("t", nodes, change, "");
  return sent;
}

it("a change of many machines is a single request", async () => {
  const many = ids(GROUPED_MAX + 1);
  expect(await changeRequests({ what: "delete" }, many)).toEqual([
    { path: "nodes", body: { nodes: many, delete: true } },
  ]);
});

it.each([
  [1, [1]],
  [GROUPED_MAX, [GROUPED_MAX]],
  [2 * GROUPED_MAX + 1, [GROUPED_MAX, GROUPED_MAX, 1]],
])("a group gets %i members in requests of %j", async (total, sizes) => {
  const group: Change = { what: "group", groupId: "g" };
  const requests = (await changeRequests(group, ids(total))) as { path: string; body: { addNodes: string[] } }[];
  expect(requests.map(({ body }) => body.addNodes.length)).toEqual(sizes);
  expect(requests.flatMap(({ body }) => body.addNodes)).toEqual(ids(total));
  expect(new Set(requests.map(({ path }) => path))).toEqual(new Set(["groups/g"]));
});
