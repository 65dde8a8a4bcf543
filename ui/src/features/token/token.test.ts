import { expect, test } from "vitest";
import type { LogEvent } from "../../api/types";
import { NODE, REFUSAL, TOKEN } from "../../gen/api";
import { replacementRequest, tokenRequest } from "./form";
import { refusalsOf, tokenDetails, tokenFold } from "./model";

test("a machine that keeps trying is listed once, with its newest refusal", () => {
  const refusal = (hostname: string, tokenId: string, time: string) => ({ ...REFUSAL, hostname, tokenId, time });
  const all = [refusal("web", "a", "3"), refusal("db", "b", "2"), refusal("web", "a", "1")];
  const times = (tokenIds?: string[]) => refusalsOf(all, tokenIds).map(({ time }) => time);
  expect(times()).toEqual(["3", "2"]);
  expect(times(["b"])).toEqual(["2"]);
  expect(times([])).toEqual([]);
});

test.each([
  [{}, ""],
  [{ ephemeral: true, address: "10.0.0.9" }, "ephemeral · 10.0.0.9"],
  [{ node: "web" }, "named web"],
  [{ node: "web", replacesId: "n1" }, "replaces web"],
  [{ node: "web", replacesId: "n1", nodeId: "n1" }, "replaced name-of-n1"],
  [{ nodeId: "n2" }, "admitted name-of-n2"],
])("the details of a token with %j", (fields, text) => {
  expect(tokenDetails({ ...TOKEN, ...fields }, (id) => `name-of-${id}`)).toBe(text);
});

test("a request has only the options in use", () => {
  const draft = {
    cvlan: "c1",
    maxUses: 1,
    lifetime: "3600",
    tags: "",
    note: "",
    ephemeral: false,
    address: " ",
  } as const;
  const plain = { cvlan: "c1", maxUses: 1, expiresInSeconds: "3600", tags: [], note: "" };
  expect(tokenRequest(draft)).toStrictEqual(plain);
  expect(tokenRequest({ ...draft, address: " fd00::9 " })).toStrictEqual({ ...plain, address: "fd00::9" });
  const node = { ...NODE, cvlanId: "c1", name: "web" };
  expect(replacementRequest(node, "3600")).toStrictEqual({ ...plain, node: "web" });
  expect(replacementRequest({ ...node, ephemeral: true }, "3600").ephemeral).toBe(true);
});

test.each([
  [1, "n1"],
  [2, undefined],
])("a token with %i uses records the node %s", (maxUses, nodeId) => {
  const event = { tenantId: "t1", node: { created: { nodeId: "n1", enrolment: { tokenId: "k1" } } } } as LogEvent;
  const [token] =
    tokenFold([{ ...TOKEN, id: "k1", cvlanId: "c1", maxUses }], event, { args: ["t1"], complete: true }) ?? [];
  expect([token?.uses, token?.nodeId]).toEqual([1, nodeId]);
});
