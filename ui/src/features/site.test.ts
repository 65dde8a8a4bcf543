import { describe, expect, it } from "vitest";
import type { LogEvent } from "../api/types";
import { snapshotFold } from "../live/fold";
import { event, TENANT_ID } from "./fixtures";
import { FOLDS } from "./registry";
import { settingsOf, stateOf } from "./site";

const site = { id: "s1", tenantId: TENANT_ID, name: "berlin", state: "waiting" };
const of = (body: Record<string, unknown>) => event(11, { site: body });

describe("sites", () => {
  it.each<[string, LogEvent, object[] | undefined]>([
    ["created", of({ created: { siteId: "s2", name: "paris" } }), undefined],
    ["connected", of({ connected: { siteId: "s1" } }), undefined],
    ["deleted", of({ deleted: { siteId: "s1" } }), []],
    ["another tenant's", { ...of({ deleted: { siteId: "s1" } }), tenantId: "t2" }, [site]],
  ])("%s", (_, change, after) => {
    const fold = FOLDS.sites;
    if (!fold) throw new Error("no fold");
    const folded = snapshotFold<object>({ seq: 10, items: [site], complete: true }, [change], fold, [TENANT_ID]);
    expect(folded?.items).toEqual(after);
  });

  it.each([
    ["has not connected yet", { state: "waiting" }],
    ["is disconnected", { state: "waiting", changedAt: "2026-12-21T10:00:00Z" }],
    ["is connected", { state: "connected", changedAt: "2026-12-21T10:00:00Z" }],
  ])("describe their router: %s", (text, shown) => expect(stateOf(shown)).toBe(text));

  it("have their pre-shared key inserted into the configuration", () => {
    const strongswan = '# SECRET\nsecret = "SECRET"\n';
    expect(settingsOf({ strongswan }, "abc")).toBe('# SECRET\nsecret = "abc"\n');
  });
});
