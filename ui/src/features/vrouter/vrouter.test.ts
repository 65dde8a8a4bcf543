import { describe, expect, it } from "vitest";
import type { LogEvent } from "../../api/types";
import { VROUTER } from "../../gen/api";
import { snapshotFold } from "../../live/fold";
import { CVLAN_ID, event, nodeCreated, nodeDeleted, TENANT_ID, TIME } from "../fixtures";
import { FOLDS } from "../registry";
import { startCommands, vrouterState } from "./model";

const global = { tenantId: "" };
const vrouter = (body: Record<string, unknown>) => event(11, { vrouter: body }, global);
const gateway = (body: Record<string, unknown>) => event(11, { gateway: body });

const edge = { ...VROUTER, id: "v1", name: "edge1", state: "admitted" };
const office = { cvlanId: CVLAN_ID, vrouters: ["edge1"], deviceCount: 1 };
const at = { vrouterId: "v1", endpoint: "gw.example:51820", version: "0.1.0" };

/** `undefined` means that the list is refetched. */
function check(name: string, args: string[], before: object[], change: LogEvent, after: object[] | undefined) {
  const fold = FOLDS[name];
  if (!fold) throw new Error(`no fold for ${name}`);
  const folded = snapshotFold<object>({ seq: 10, items: before, complete: true }, [change], fold, args);
  expect(folded?.items).toEqual(after);
}

describe("the list of vrouters", () => {
  it.each<[string, LogEvent, object[], object[] | undefined]>([
    [
      "a vrouter is admitted",
      vrouter({ admitted: { vrouterId: "v1", name: "edge1", expiresAt: TIME } }),
      [],
      [{ ...edge, expiresAt: TIME, createdAt: TIME, revision: "11" }],
    ],
    [
      "it joins",
      vrouter({ joined: at }),
      [edge],
      [{ ...edge, ...{ endpoint: at.endpoint, version: at.version, revision: "11", state: "joined", joinedAt: TIME } }],
    ],
    [
      "it moves",
      vrouter({ updated: at }),
      [edge],
      [{ ...edge, endpoint: at.endpoint, version: at.version, revision: "11" }],
    ],
    ["it is removed", vrouter({ removed: { vrouterId: "v1" } }), [edge], []],
    ["it gets a gateway", gateway({ set: { cvlanId: CVLAN_ID, vrouterIds: ["v1"] } }), [edge], undefined],
    ["a gateway is ready", gateway({ keyed: { cvlanId: CVLAN_ID } }), [edge], [edge]],
    [
      "a vrouter is off",
      gateway({ standbyChanged: { cvlanId: CVLAN_ID, fault: "vrouter_offline" } }),
      [edge],
      undefined,
    ],
    ["a machine joins", nodeCreated(11, "n"), [edge], [edge]],
  ])("%s", (_, change, before, after) => check("vrouters", [], before, change, after));
});

describe("the gateway of a CVLAN", () => {
  it.each<[string, LogEvent, object[], object[] | undefined]>([
    ["set", gateway({ set: { cvlanId: CVLAN_ID } }), [], undefined],
    ["another CVLAN's", gateway({ set: { cvlanId: "other" } }), [], []],
    ["another tenant's", { ...gateway({ unset: { cvlanId: CVLAN_ID } }), tenantId: "t2" }, [office], [office]],
    ["unset", gateway({ unset: { cvlanId: CVLAN_ID } }), [office], []],
    ["a phone is added", nodeCreated(11, "phone", { throughGateway: true }), [office], undefined],
    ["a phone is deleted", nodeDeleted(11, "phone"), [office], undefined],
    ["a machine joins", nodeCreated(11, "web"), [office], [office]],
    ["its vrouter moves", vrouter({ updated: at }), [office], undefined],
    ["a vrouter moves, and there is no gateway", vrouter({ updated: at }), [], []],
  ])("%s", (_, change, before, after) => check("gateway", [TENANT_ID, CVLAN_ID], before, change, after));
});

it("a join token expires", () => {
  const now = Date.parse(TIME);
  const states = [
    { state: "joined", expiresAt: TIME },
    { state: "admitted", expiresAt: TIME },
    { state: "admitted", expiresAt: "2026-01-03T00:00:00Z" },
  ].map((more) => vrouterState({ ...edge, ...more }, now));
  expect(states).toEqual(["joined", "expired", "expected"]);
});

it.each([
  ["", "HOST:51820"],
  [" gw.example.net ", "gw.example.net:51820"],
  ["gw.example.net:4500", "gw.example.net:4500"],
  ["2001:db8::1", "'[2001:db8::1]:51820'"],
  ["[2001:db8::1]:4500", "'[2001:db8::1]:4500'"],
])("a vrouter at %j is started with %s", (typed, endpoint) => {
  expect(startCommands("cvr_x", typed)).toEqual([
    `printf '%s\\n' CVLAN_JOIN_TOKEN=cvr_x \\
  CVLAN_ENDPOINT=${endpoint} |
  sudo install -D -m 600 /dev/stdin /etc/cvlan/vrouter.env`,
    "sudo systemctl enable --now vrouterd",
  ]);
});
