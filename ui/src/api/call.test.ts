import { expect, it, onTestFinished, vi } from "vitest";
import * as api from "../gen/api";
import { call, pathOf } from "./call";
import * as session from "./session";

it.each([
  [pathOf(api.userGet, { tenant: "acme", user: "a/b $&" }), "/tenants/acme/users/a%2Fb%20%24%26"],
  [pathOf(api.userGet, { tenant: "", user: "ada" }), "/users/ada"],
  [pathOf(api.userList, { tenant: "", q: "a b", cursor: "", limit: undefined }), "/users?q=a+b"],
  [pathOf(api.changeList, { tenant: "acme", limit: 1 }), "/log/changes?tenant=acme&limit=1"],
  [pathOf(api.nodeConfigGet, { tenant: "t", node: "n", noDns: false }), "/tenants/t/nodes/n/config?noDns=false"],
])("the path is %s", (path, expected) => {
  expect(path).toBe(expected);
});

function respondWith(body: object): void {
  onTestFinished(() => void vi.restoreAllMocks());
  vi.spyOn(session, "requestJson").mockResolvedValue({ body, seq: 0, total: 0 });
}

it("a list and its items get the fields that the controller omits", async () => {
  respondWith({ items: [{ id: "n" }] });
  const list = await call(api.nodeList, { tenant: "t" });
  expect(list).toMatchObject({ nextCursor: "", items: [{ id: "n", status: "active", revision: "0", tags: [] }] });
});

it("rules and events stay as they were sent", async () => {
  respondWith({ rules: [{ name: "web" }], items: [{ seq: "1" }] });
  expect((await call(api.policyGet, { tenant: "t" })).rules).toEqual([{ name: "web" }]);
  expect((await call(api.eventList, {})).items).toEqual([{ seq: "1" }]);
});

it("the type check rejects unknown names, also in a variable", async () => {
  respondWith({});
  const params = { tenant: "t", qq: "web" };
  const body = { name: "acme", slugg: "acme" };

  // @ts-expect-error: unknown query parameter
  await call(api.nodeList, params);
  // @ts-expect-error: missing path parameter
  await call(api.nodeGet, { tenant: "t" });
  // @ts-expect-error: unknown field of a request
  await call(api.tenantCreate, {}, { body });
  // @ts-expect-error: the operation has no body
  await call(api.logVerify, {}, { body });
  // @ts-expect-error: unknown field of a response
  expect((await call(api.accountGet, {})).nmae).toBeUndefined();
});
