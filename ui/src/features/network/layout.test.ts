import { describe, expect, it } from "vitest";
import { FAULT as fault, gateway, NOTHING, route, TWO } from "./fixtures";
import { BOX_HEIGHT, type Layout, networkLayout, ROW, spread } from "./layout";
import { pathsOf } from "./paths";
import { ROWS_MAX, selectPaths } from "./selection";

const egressOf = (...routes: ReturnType<typeof route>[]) => pathsOf({ ...NOTHING, routes }).egress;
const ingress = pathsOf({ ...NOTHING, gateways: [gateway(TWO)] }).ingress;
/** 200 networks behind 40 machines. */
const many = Array.from({ length: 200 }, (_, at) => route(`r${at % 40}`, "active", { prefix: `172.16.${at}.0/24` }));

it.each([
  [
    [0, 100],
    [0, 100],
  ],
  [
    [0, 0],
    [-5, 5],
  ],
  [
    [5, 4, 30],
    [-0.5, 9.5, 30],
  ],
  [[], []],
])("positions %j are spread to %j", (wanted, targets) => expect(spread(wanted, 10)).toEqual(targets));

describe("the diagram shows", () => {
  const shown = (egress: ReturnType<typeof egressOf>, failedKey = "") =>
    selectPaths(egress, failedKey).map(({ target, hops }) => `${target} ${hops.map(({ name }) => name).join(" ")}`);

  it("broken routes first, then the least specific", () => {
    const broken = route("r7", "offline", { prefix: "172.16.7.0/24", fault });
    const wide = [route("exit", "active", { prefix: "::/0" }), route("hq", "active", { prefix: "10.0.0.0/8" })];
    const chosen = shown(egressOf(...many.with(7, broken), ...wide));
    expect(chosen.slice(0, 4)).toEqual(["172.16.7.0/24 r7", "::/0 exit", "10.0.0.0/8 hq", "172.16.0.0/24 r0"]);
    expect(chosen).toHaveLength(ROWS_MAX);
  });

  it("the machine whose failure is simulated", () => {
    expect(shown(egressOf(...many), "r39")[0]).toBe("172.16.39.0/24 r39");
    // A machine that the picture already shows does not move.
    expect(shown(egressOf(...many), "r2")).toEqual(shown(egressOf(...many)));
  });

  it("the active machine among many standbys", () => {
    const spare = Array.from({ length: 20 }, (_, at) => route(`s${at}`, "standby"));
    const egress = egressOf(...spare, route("nas", "active"));
    expect(shown(egress)).toEqual(["192.168.1.0/24 s0 s1 nas"]);
    expect(shown(egress, "s19")).toEqual(["192.168.1.0/24 s0 s19 nas"]);
  });
});

describe("the layout", () => {
  const columns = ({ devices, vrouters, network, routers, targets }: Layout) => [
    devices,
    vrouters,
    network,
    routers,
    targets,
  ];

  it.each([1200, 800, 700])("has boxes that neither touch nor leave the picture, %s pixels wide", (width) => {
    const layout = networkLayout(ingress, selectPaths(egressOf(...many), ""), width);
    if (!layout) throw new Error("no layout");
    expect(columns(layout).map(({ length }) => length)).toEqual([1, 2, 1, ROWS_MAX, ROWS_MAX]);
    let right = 0;
    for (const column of columns(layout)) {
      expect(new Set(column.map(({ x }) => x)).size).toBe(1);
      expect(column[0]?.x).toBeGreaterThanOrEqual(right);
      right = (column[0]?.x ?? 0) + layout.boxWidth;
      const ys = column.map(({ y }) => y).sort((a, b) => a - b);
      expect(ys[0]).toBeGreaterThanOrEqual(BOX_HEIGHT / 2);
      expect(ys.at(-1)).toBeLessThanOrEqual(layout.height - BOX_HEIGHT / 2);
      for (const [at, y] of ys.slice(1).entries()) expect(y - (ys[at] ?? 0)).toBeGreaterThanOrEqual(ROW);
    }
    expect(right).toBeLessThanOrEqual(width);
  });

  it("puts a subnet between its routers", () => {
    const egress = egressOf(
      route("a", "active"),
      route("b", "standby"),
      route("c", "active", { prefix: "10.0.0.0/8" }),
    );
    const layout = networkLayout([], egress, 1200);
    const y = (name: "routers" | "targets", key: string) =>
      layout?.[name].find((spot) => spot.key.startsWith(key))?.y ?? Number.NaN;
    expect(y("targets", "a")).toBe((y("routers", "a") + y("routers", "b")) / 2);
    expect(y("targets", "c")).toBe(y("routers", "c"));
    expect(layout?.devices).toEqual([]);
  });

  it("is omitted if names do not fit, as on a phone in landscape", () =>
    expect(networkLayout(ingress, egressOf(...many), 500)).toBeUndefined());
});
