import { describe, expect, it } from "vitest";
import type { LogEvent } from "../api/types";
import { snapshotFold } from "../live/fold";
import { event, nodeDeleted, TENANT_ID } from "./fixtures";
import { FOLDS } from "./registry";

const route = { id: "r1", tenantId: TENANT_ID, prefix: "192.168.1.0/24", viaId: "nas", state: "active" };
const standby = { ...route, id: "r2", viaId: "nas-2", state: "standby" };
const of = (body: Record<string, unknown>) => event(11, { route: body });

describe("routes", () => {
  it.each<[string, LogEvent, object[], object[] | undefined]>([
    ["created", of({ created: { routeId: "r2", prefix: "10.9.0.0/24" } }), [route], undefined],
    ["deleted", of({ deleted: { routeId: "r1" } }), [route], []],
    ["deleted, and another machine takes over", of({ deleted: { routeId: "r1" } }), [route, standby], undefined],
    ["the end of a machine", nodeDeleted(11, "nas"), [route], undefined],
    ["the end of a machine without routes", nodeDeleted(11, "web"), [route], [route]],
    ["another tenant's", { ...of({ deleted: { routeId: "r1" } }), tenantId: "t2" }, [route], [route]],
  ])("%s", (_, change, before, after) => {
    const fold = FOLDS.routes;
    if (!fold) throw new Error("no fold");
    const folded = snapshotFold<object>({ seq: 10, items: before, complete: true }, [change], fold, [TENANT_ID]);
    expect(folded?.items).toEqual(after);
  });
});
