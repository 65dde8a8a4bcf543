import { describe, expect, it } from "vitest";
import type { Node, Refusal } from "../../api/types";
import { CVLAN, NODE, REFUSAL, TOKEN, USER } from "../../gen/api";
import { filterHolds, filterParse } from "./filter";
import { groupsOf, rowBounds, rowsWithin, WIDE } from "./layout";
import {
  kindsText,
  machinesOf,
  machinesSort,
  machinesSplit,
  onlineText,
  type Sources,
  sortParse,
  sortText,
  versionNewest,
} from "./model";

const NOW = Date.parse("2026-12-22T12:00:00Z");
const at = (hours: number) => new Date(NOW + hours * 3_600_000).toISOString();

const node = (name: string, more: Partial<Node> = {}): Node => ({
  ...{ ...NODE, id: name, name, cvlanId: "c1", tokenId: "t", online: true, state: "online", createdAt: at(-99) },
  ...more,
});
const refusal = (hostname: string, hours: number): Refusal => ({
  ...{ ...REFUSAL, hostname, time: at(hours), tokenId: "t", detail: "it has expired", source: "192.0.2.1" },
});

const sources: Sources = {
  nodes: [
    node("web-10", { ipv4: "10.0.0.9", agentVersion: "0.9.0+aa" }),
    node("web-2", {
      ipv4: "10.0.0.10",
      online: false,
      state: "offline",
      lastSeenAt: at(-2),
      ownerId: "u1",
      owner: "ada",
    }),
    node("router", {
      ipv4: "10.0.0.2",
      state: "offline",
      attention: "outage",
      online: false,
      lastSeenAt: at(-1),
      agentVersion: "0.10.0",
    }),
    node("printer", { tokenId: "", online: false, state: "device", cvlanId: "c2" }),
  ],
  cvlans: [
    { ...CVLAN, id: "c1", name: "prod" },
    { ...CVLAN, id: "c2", name: "office" },
  ],
  tokens: [{ ...TOKEN, id: "t", cvlanId: "c2" }],
  refusals: [refusal("late", -1), refusal("web-10", -100), refusal("old", -25)],
  routes: [{ viaId: "router", prefix: "192.168.1.0/24", state: "offline" } as Sources["routes"][number]],
  gateways: [],
};
const machines = machinesOf(sources, NOW);
const names = (all: readonly { name: string }[]) => all.map(({ name }) => name).join(" ");

describe("the list of machines", () => {
  it("lists machines that were refused today and have not joined since", () => {
    expect(names(machines)).toBe("late web-10 web-2 router printer");
    expect(machines[0]).toMatchObject({
      network: "office",
      condition: { text: "Refused", remedies: ["it has expired"] },
    });
  });

  it("lists machines that need attention first, by severity", () => {
    const { needs, others } = machinesSplit(machinesSort(machines, sortParse("")));
    expect([names(needs), names(others)]).toEqual(["router late", "printer web-2 web-10"]);
  });

  it.each([
    ["", "late printer router web-2 web-10"],
    ["-name", "web-10 web-2 router printer late"],
    ["state", "router late web-10 web-2 printer"],
    ["network", "late printer router web-2 web-10"],
    ["address", "printer router web-10 web-2 late"],
    ["-version", "router web-10 late printer web-2"],
    ["seen", "web-10 late router web-2 printer"],
  ])("sorted by “%s”", (sort, sorted) => {
    expect(sortText(sortParse(sort))).toBe(sort);
    expect(names(machinesSort(machines, sortParse(sort)))).toBe(sorted);
  });

  it("knows owners, networks and the newest version", () => {
    expect(machines[2]).toMatchObject({ owner: "ada", network: "prod", facts: { offSinceMs: NOW - 7_200_000 } });
    expect([versionNewest(machines, "0.2.0+c0ffee12"), versionNewest(machines, "0.11.0+c0ffee12")]).toEqual([
      "0.10.0",
      "0.11.0",
    ]);
    expect(versionNewest(machines.slice(0, 2), "")).toBe("");
  });

  it("compare agents only with agents", () => {
    const nodes = [
      node("old", { agentVersion: "0.8.0" }),
      node("current", { agentVersion: "0.9.0" }),
      node("mac", { app: true, tokenId: "", agentVersion: "1.102.5" }),
      node("development-build", { app: true, tokenId: "", agentVersion: "0.1" }),
      node("printer", { tokenId: "" }),
    ];
    const all = machinesOf({ ...sources, nodes, refusals: [] }, NOW);
    const outdated = filterParse(`version below ${versionNewest(all, "0.9.0")}`);
    expect(all.filter(({ facts }) => filterHolds(outdated, facts, NOW)).map(({ name }) => name)).toEqual(["old"]);
    expect(kindsText(all)).toBe("2 agents, 2 apps, 1 device");
  });
});

describe("the visible rows", () => {
  const [needs, others] = groupsOf(2, 5_000, WIDE);
  it("are a small window with correct offsets", () => {
    expect(needs).toMatchObject({ index: 0, top: 66, rowHeight: 76 });
    expect(others).toMatchObject({ index: 2, top: 248, rowHeight: 52 });
    expect(rowsWithin(needs, { from: -340, to: 1_020 })).toEqual({ first: 0, last: 2 });
    expect(rowsWithin(others, { from: -340, to: 1_020 })).toEqual({ first: 0, last: 15 });
    expect(rowsWithin(others, { from: 5_448, to: 5_500 })).toEqual({ first: 100, last: 101 });
    expect(rowsWithin(needs, { from: 5_448, to: 5_500 })).toEqual({ first: 2, last: 2 });
    expect(rowBounds([needs, others], 102)).toEqual({ top: 5_448, height: 52 });
    expect(rowBounds([needs, others], 5_002)).toBeUndefined();
  });

  it("have no titles if nothing needs attention", () => {
    expect(groupsOf(0, 3, WIDE)[1]).toMatchObject({ index: 0, top: 36 });
  });
});

it("the heading counts devices as the views do", () => {
  const device = (state: string) => node(state, { tokenId: "", state });
  const textOf = (...nodes: Node[]) => onlineText(machinesOf({ ...sources, nodes }, NOW));
  expect(textOf(node("web"), device("offline"), device("device"))).toBe("1 of 3 online, 1 unknown");
  expect(textOf(node("web"), device("disabled"))).toBe("1 of 2 online, 1 inactive");
  expect(textOf(device("device"))).toBe("");
});

it("owners are sorted by the names that the list shows", () => {
  const nodes = ["ada", "bob"].map((owner) => node(owner, { owner, ownerId: owner }));
  const users = [{ ...USER, id: "ada", displayName: "Zoe" }];
  const sorted = machinesSort(machinesOf({ ...sources, nodes, users, refusals: [] }, NOW), sortParse("owner"));
  expect(sorted.map(({ owner }) => owner)).toEqual(["bob", "ada"]);
});
