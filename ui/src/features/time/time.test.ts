import { afterEach, expect, it, vi } from "vitest";
import { checkpointForget, checkpointNewest } from "../../api/checkpoint";
import { pastShown } from "../../api/past";
import { PRESENT, request } from "../../api/session";
import { USER } from "../../gen/api";
import { momentOf, routeAt, routeHref, routeParse } from "../../lib/route";
import { pastClientCreate, READS_PRESENT } from "../../live/client";
import { mayManageCluster, mayManageNetworks, mayManageTenants, mayManageUsers, mayRevert } from "../user/model";
import { barHeights, localText, positionOf, spanCovering, timeOfPosition } from "./model";

const PAST = { text: "2h", seq: 7, time: "2026-01-02T03:04:05.000Z" };

afterEach(() => {
  vi.unstubAllGlobals();
  pastShown.set(undefined);
  checkpointForget();
});

it("links keep the moment of the URL", () => {
  const at = "2026-01-02T03:04:05+01:00";
  vi.stubGlobal("location", { hash: routeAt("#/acme?q=db&at=5", at) });
  expect(routeParse(location.hash).query).toMatch(/^q=db&at=2026[^&]*$/);
  expect(momentOf(routeParse(routeHref("acme", "~access", "", { show: "tests" })))).toBe(at);
  expect(routeAt("#/acme?q=off")).toBe(routeHref("acme", "", "", { q: "off" }));
  expect(routeAt(location.hash, "")).toBe("#/acme?q=db");
  expect(routeAt("", "5")).toBe("#/?at=5");
});

it("reads are pinned to the moment, and its checkpoint is not taken for the end of the log", async () => {
  const urls: string[] = [];
  vi.stubGlobal("fetch", async (url: string) => {
    urls.push(decodeURIComponent(url));
    // A restored cluster may have a past of another epoch.
    const checkpoint = url.includes("at=") ? `${"a".repeat(32)}.7` : `${"b".repeat(32)}.90`;
    return new Response("{}", { headers: { "Cvlan-Checkpoint": checkpoint } });
  });
  pastShown.set(PAST);
  await request("GET", "/log/changes", PRESENT);
  await request("POST", "/tenants/acme/revert");
  await request("GET", "/tenants");
  await request("GET", "/users?limit=5");
  const at = `at=7@${PAST.time}`;
  const paths = ["/log/changes", "/tenants/acme/revert", `/tenants?${at}`, `/users?limit=5&${at}`];
  expect(urls).toEqual(paths.map((path) => `/api/v1${path}`));
  expect(checkpointNewest()).toEqual({ epoch: "b".repeat(32), seq: 90 });
});

it("the past is not polled", () => {
  const interval = (more: object) =>
    pastClientCreate().defaultQueryOptions({ queryKey: ["x"], refetchInterval: 5_000, ...more }).refetchInterval;
  expect([interval({}), interval({ meta: READS_PRESENT })]).toEqual([false, 5_000]);
});

it("the past offers no edit, but a revert", () => {
  const admin = { ...USER, role: "superadmin" };
  const edits = () =>
    [mayManageTenants, mayManageCluster, mayManageNetworks, mayManageUsers].map((may) => may(admin, ""));
  expect(edits()).toEqual([true, true, true, true]);
  pastShown.set(PAST);
  expect(edits()).toEqual([false, false, false, false]);
  expect([mayRevert(admin), mayRevert({ ...USER, role: "auditor" })]).toEqual([true, false]);
});

it("each position of the slider has its own time, and the last one is the present", () => {
  const range = { since: 1_000_001, until: 1_086_400 };
  for (let position = 0; position <= 120; position += 1) {
    expect(positionOf(timeOfPosition(position, range, 120), range, 120)).toBe(position);
  }
  expect(timeOfPosition(120, range, 120)).toBeUndefined();
  expect([0, range.until + 5].map((time) => positionOf(time, range, 120))).toEqual([0, 119]);
});

it("the histogram covers the moment, and shows a single change beside thousands", () => {
  expect([1, 3_600_001, 1e12].map(spanCovering)).toEqual([3_600_000, 86_400_000, Number.POSITIVE_INFINITY]);
  const [none, one = 0, most] = barHeights([0, 1, 100_000]);
  expect([none, one > 0.2, most]).toEqual([0, true, expect.closeTo(1)]);
});

it("the input shows local time", () => {
  expect(localText(new Date(2026, 6, 2, 3, 4, 5).getTime())).toBe("2026-07-02T03:04:05");
});
