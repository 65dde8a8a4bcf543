import { describe, expect, it } from "vitest";
import { ROLLOUT } from "../../gen/api";
import type { Rollout } from "../../gen/cvlan/v1/rollout";
import { event, nodeDeleted, TENANT_ID, TIME } from "../fixtures";
import {
  nodesSorted,
  parseCount,
  progressText,
  reasonText,
  rolloutFold,
  rolloutStatus,
  rolloutsFold,
  segmentsOf,
} from "./model";

/** As in a response, zero counts and empty fields are omitted. */
const rollout = (state: string, counts: object, nodes: object[] = []) =>
  ({ ...ROLLOUT, id: "r", state, counts, nodes }) as Rollout;

describe("progress", () => {
  it("divides the bar by node state", () => {
    expect(segmentsOf(rollout("running", { pending: 5, updated: 4, failed: 1 }))).toEqual([
      { state: "updated", nodes: 4, start: 0, width: 40 },
      { state: "failed", nodes: 1, start: 40, width: 10 },
      { state: "pending", nodes: 5, start: 50, width: 50 },
    ]);
    expect(segmentsOf(ROLLOUT)).toEqual([]);
  });

  it.each([
    ["running", { updating: 1, pending: 2 }, "wait", "1 upgrading, 2 pending"],
    ["cancelled", { skipped: 1, pending: 2 }, "off", "2 not started, 1 skipped"],
    ["completed", { updated: 1200, skipped: 1 }, "ok", "1,200 upgraded, 1 skipped"],
    ["completed", { updated: 2, failed: 1 }, "warn", "2 upgraded, 1 failed"],
    ["failed", { failed: 2 }, "bad", "2 failed"],
    ["paused", { updated: 1 }, "none", "1 upgraded"],
  ])("%s with %o", (state, counts, tone, text) => {
    expect([rolloutStatus(rollout(state, counts)).tone, progressText(rollout(state, counts))]).toEqual([tone, text]);
  });

  it("explains a reason, and keeps an unknown code", () => {
    expect(reasonText({ reason: "upgrade_failed", detail: "disk full" })).toBe("The upgrade failed: disk full");
    expect(reasonText({ reason: "constructor" })).toBe("constructor");
    expect(reasonText({})).toBe("");
  });
});

describe("folds", () => {
  const scope = { args: [TENANT_ID, "r"], complete: true };
  const nodes = ["a", "b", "c"].map((name) => ({ nodeId: name, name, state: "pending" }));
  const items = [rollout("running", { pending: 3 }, nodes)];
  const progressed = (rolloutId: string, ...nodes: object[]) =>
    event(7, { rollout: { progressed: { rolloutId, nodes } } });

  it("applies transitions, recounts, and lists failures first", () => {
    const change = progressed(
      "r",
      { nodeId: "a", state: "updated" },
      { nodeId: "c", state: "failed", reason: "timeout" },
    );
    const [after = ROLLOUT] = rolloutFold(items, change, scope) ?? [];
    expect(progressText(after)).toBe("1 upgraded, 1 failed, 1 pending");
    expect(nodesSorted(after)).toMatchObject([
      { name: "c", reason: "timeout", changedAt: TIME },
      { name: "b" },
      { name: "a" },
    ]);
  });

  it("finishes the rollout", () => {
    const finished = event(8, { rollout: { finished: { rolloutId: "r", state: "cancelled" } } });
    expect(rolloutFold(items, finished, scope)).toMatchObject([
      { state: "cancelled", finishedAt: TIME, revision: "8" },
    ]);
  });

  it("refetches when a node is added, renamed or deleted", () => {
    const renamed = event(7, { node: { updated: { nodeId: "a", name: "z" } } });
    for (const change of [progressed("r", { nodeId: "d", state: "pending" }), renamed, nodeDeleted(7, "b")]) {
      expect(rolloutFold(items, change, scope)).toBeUndefined();
    }
  });

  it("ignores other rollouts, other nodes and desired versions", () => {
    const finished = event(8, { rollout: { finished: { rolloutId: "other", state: "failed" } } });
    const requested = event(7, { node: { updated: { nodeId: "a", upgradeTo: "2" } } });
    for (const change of [
      progressed("other", { nodeId: "a", state: "failed" }),
      finished,
      requested,
      nodeDeleted(7, "x"),
    ]) {
      expect(rolloutFold(items, change, scope)).toBe(items);
    }
  });

  it("refetches the list only for the tenant's own rollouts", () => {
    expect(rolloutsFold(items, progressed("r"), scope)).toBeUndefined();
    expect(rolloutsFold(items, { ...progressed("r"), tenantId: "other" }, scope)).toBe(items);
  });
});

it.each([
  ["", undefined],
  [" 10 ", 10],
  ...["0", "11", "-1", "1.5", "1e1", "25%"].map((text) => [text, Number.NaN] as [string, number]),
])("parses the count %j", (text, value) => expect(parseCount(text, 1, 10)).toBe(value));
