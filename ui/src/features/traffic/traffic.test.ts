import { expect, it } from "vitest";
import { CVLAN, FLOW_COVERAGE, FLOW_EDGE, FLOW_GAP, FLOW_GRAPH, FLOW_REPLAY } from "../../gen/api";
import type { FlowEdge } from "../../gen/cvlan/v1/flow";
import { filterParse } from "../../lib/filter";
import { bytes, timeFull, withLocalTimes } from "../../lib/format";
import { routeParse } from "../../lib/route";
import { draftHref, draftParse } from "../access/draft";
import { replayText } from "../access/words";
import { cvlanFold } from "../cvlan/model";
import { layoutOf } from "../diagram/layout";
import {
  connectionsOf,
  draftOf,
  edgesShown,
  FLOW_FILTER,
  isDenied,
  portsText,
  startsText,
  trafficHref,
  withoutStartGaps,
} from "./model";
import { axisOf, periodOf, ticksOf } from "./periods";

const edge = (from: string, to: string, more: Partial<FlowEdge> = {}) => ({
  ...FLOW_EDGE,
  from,
  to,
  verdict: "allow",
  ...more,
});

const mesh = (length: number) =>
  Array.from({ length }, (_, at) => edge(`tag:a${at % 41}`, `tag:b${at % 13}`, { connections: String(at * at) }));

it("the URL keeps a filter, without its defaults", () => {
  const filter = { ...FLOW_FILTER, to: "subnet:fd00::/64", since: "2026-03-01T12:00:00+01:00" };
  expect(filterParse(FLOW_FILTER, routeParse(trafficHref("main", filter)).query)).toEqual(filter);
  expect(trafficHref("main", FLOW_FILTER)).toBe("#/main/~traffic");
});

it("a rare denial is on the first page, and no edge is lost", () => {
  const shown = edgesShown([...mesh(499), edge("tag:x", "tag:y", { verdict: "deny" })], FLOW_FILTER);
  expect(shown.findIndex(isDenied)).toBe(3);
  expect(shown[0]?.connections).toBe(String(498 ** 2));
  expect(new Set(shown).size).toBe(500);
});

it.each([
  ["tag:db", ["tag:db"]],
  // Tagged machines of this user are not in the user's box.
  ["user:ann", ["tag:db", "tag:prod", "user:ann"]],
])("by tag, the destination %s shows %j", (to, expected) => {
  const edges = ["tag:db", "tag:prod", "user:ann"].map((each) => edge("tag:web", each));
  expect(edgesShown(edges, { ...FLOW_FILTER, to }).map((each) => each.to)).toEqual(expected);
});

it.each([1, 5, 20, 500])("%i lines end in their boxes, and neither boxes nor labels overlap", (length) => {
  const lane = 26;
  const { height, sources, destinations, lines } = layoutOf(mesh(length), lane, connectionsOf);
  for (const boxes of [sources, destinations]) {
    for (const [at, box] of boxes.entries()) expect(box.top + box.height).toBeLessThan(boxes[at + 1]?.top ?? height);
  }

  const boxAt = (boxes: typeof sources, y: number) =>
    boxes.find((box) => box.top < y && y < box.top + box.height)?.selector;
  expect(lines).toHaveLength(length);
  for (const [at, line] of lines.entries()) {
    expect([boxAt(sources, line.fromY), boxAt(destinations, line.toY)]).toEqual([line.edge.from, line.edge.to]);
    expect(line.toY + lane).toBeLessThanOrEqual(lines[at + 1]?.toY ?? Infinity);
    expect(line.thickness).toBeGreaterThan(1);
  }
});

it("the layout removes avoidable crossings", () => {
  const { lines } = layoutOf([edge("a", "x"), edge("b", "y"), edge("c", "x"), edge("b", "z")], 26, connectionsOf);
  const starts = lines.map(({ fromY }) => fromY);
  expect(starts).toEqual(starts.toSorted((a, b) => a - b));
});

it.each([
  [["tcp/443", "icmp", "udp/53"], "tcp/443, icmp +1", ["tcp/443", "udp/53"]],
  [["many", "ip/47"], "many ports, ip/47", []],
])("the label and the new rule of an edge with %j", (ports, label, allowed) => {
  const one = edge("user:ann", "subnet:10.0.0.0/8", { ports, portCount: ports.length });
  expect(portsText(one, 2)).toBe(label);
  const { query } = routeParse(draftHref("main", draftOf(one)));
  expect(draftParse(query)).toEqual({ from: [one.from], to: [one.to], ports: allowed });
});

it.each([
  [0, 0, 0, "No conversations were recorded, so the effect on real traffic is unknown."],
  [1, 0, 0, "Of 1 conversation, this would block none."],
  [9, 3, 2, "Of 9 conversations, this would block 3, and allow 2 that the rules denied."],
])("a replay of %i conversations", (conversations, blockedCount, unblockedCount, text) => {
  expect(replayText({ ...FLOW_REPLAY, conversations, blockedCount, unblockedCount })).toBe(text);
});

it.each([
  ["internet", "internet"],
  ["off", undefined],
  [undefined, "on"],
])("an event with the switch %s leaves it %s", (flowLogs, expected) => {
  const event = { tenantId: "t", cvlan: { updated: { cvlanId: "c", flowLogs } } };
  const items = cvlanFold([{ ...CVLAN, id: "c", flowLogs: "on" }], event as never, { args: ["t"], complete: true });
  expect(items?.map((item) => item.flowLogs)).toEqual([expected]);
});

it("volumes have three digits", () => {
  expect([0, 999, 1_254, 999_999, 2 ** 64].map(bytes)).toEqual(["0 B", "999 B", "1.25 kB", "1 MB", "18.4 EB"]);
});

const utc = (clock: string) => `2027-01-12T${clock}:00.000Z`;

it("the time axis clips its bars, and shades losses and the time before recording", () => {
  const gap = (cause: string, since: string) => ({ ...FLOW_GAP, cause, since: utc(since), until: utc("13:00") });
  const coverage = {
    ...FLOW_COVERAGE,
    since: utc("08:30"),
    until: utc("12:30"),
    cvlansOn: ["office"],
    starts: [{ cvlan: "office", since: utc("10:10") }],
    gaps: [gap("crash", "12:10"), gap("offline", "10:20"), { ...gap("off", "08:30"), until: utc("10:10") }],
    warnings: ["a crash", "no flow logs at first"],
  };
  expect(withoutStartGaps(coverage).warnings).toEqual(["a crash"]);
  expect(withoutStartGaps({ ...coverage, starts: [] }).warnings).toEqual(coverage.warnings);
  expect(withoutStartGaps({ ...coverage, gaps: [] }).warnings).toEqual(coverage.warnings);
  const periods = ["10:00", "12:00"].map((since) => ({ since: utc(since), allowed: "5", denied: "0", bytes: "9" }));
  const graph = { ...FLOW_GRAPH, coverage, periods, periodSeconds: 3600 };
  const axis = axisOf(graph);
  expect(axis?.bars.map((bar) => [periodOf(bar).until, bar.hasGap])).toEqual([
    ["2027-01-12T10:59:59.999Z", false],
    ["2027-01-12T12:29:59.999Z", true],
  ]);
  expect(axis?.unrecorded).toEqual([{ start: Date.parse(utc("08:30")), end: Date.parse(utc("10:10")) }]);
  expect(axisOf({ ...graph, coverage: { ...coverage, cvlansOn: ["office", "lab"] } })?.unrecorded).toEqual([]);
  expect(axisOf({ ...FLOW_GRAPH, coverage })).toBeUndefined();
});

it.each([
  [1, ["15:15", "15:30", "15:45", "16:00"]],
  [24, ["18:00", "28 Mar", "06:00", "12:00"]],
  [168, ["29 Mar", "31 Mar", "2 Apr"]],
])("%i hours have ticks at round local times", (hours, expected) => {
  const start = new Date(2027, 2, 27, 15, 7).getTime();
  expect(ticksOf({ start, end: start + hours * 3_600_000 }, 4).map(({ text }) => text)).toEqual(expected);
});

it("coverage has local times", () => {
  const local = timeFull(utc("16:40"));
  expect(withLocalTimes("2027-01-12 16:40:00Z to 2027-13-12 16:40:00Z")).toBe(`${local} to 2027-13-12 16:40:00Z`);
  expect(startsText([{ cvlan: "office", since: utc("16:40") }])).toBe(`Recorded since ${local} in office`);
  expect(startsText(undefined)).toBe("");
});
