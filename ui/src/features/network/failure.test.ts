import { describe, expect, it } from "vitest";
import type { Route } from "../../gen/cvlan/v1/route";
import type { Gateway } from "../../gen/cvlan/v1/vrouter";
import { VROUTER } from "../vrouter/model";
import { carrierFind, effectsOf, wayWithout } from "./failure";
import { FAULT as fault, gateway, NOTHING, route, TWO as two } from "./fixtures";
import { waysOf } from "./ways";

describe("if a vrouter fails", () => {
  const elsewhere = ["one:51820", "two:51820"].map((endpoint, at) => ({ ...VROUTER, name: `edge${at + 1}`, endpoint }));
  it.each<[string, string, Partial<Gateway>, object?]>([
    ["edge1", "ok: edge2 takes over", two],
    ["edge1", "warn: edge2 takes over; devices behind NAT depend on edge1", two, { vrouters: elsewhere }],
    ["edge1", "bad: 3 devices lose connectivity (switch it on)", { ...two, standbyFault: fault }],
    ["edge1", "bad: 3 devices lose connectivity", {}],
    ["edge2", "warn: edge1 stays active, with no standby left", two],
    ["edge2", "off: No effect: edge2 is not ready for failover", { ...two, standbyFault: fault }],
    ["edge1", "off: No effect: edge1 is not forwarding", { ...two, fault }],
  ])("%s: %s", (name, words, more, known) => {
    const ways = waysOf({ ...NOTHING, ...known, gateways: [gateway(more)] });
    const said = effectsOf(ways, `vrouter.${name}`).map(
      ({ tone, text, remedy }) => `${tone}: ${text}${remedy && ` (${remedy})`}`,
    );
    expect(said).toEqual([words]);
  });
});

describe("if a machine fails", () => {
  const routes = (...prefixes: string[]) => prefixes.map((prefix) => route("nas", "active", { prefix }));
  it.each<[string, string[], Route[]]>([
    [
      "the worst comes first, and what is the same is together",
      ["bad: The subnet becomes unreachable: 10.1.0.0/16 10.2.0.0/16", "ok: nas-2 takes over: 192.168.1.0/24"],
      [...routes("192.168.1.0/24", "10.2.0.0/16", "10.1.0.0/16"), route("nas-2", "standby")],
    ],
    [
      "exits do not take over from each other",
      ["bad: Machines that use this exit node lose internet access: 0.0.0.0/0"],
      [...routes("0.0.0.0/0"), route("exit", "active", { prefix: "0.0.0.0/0" })],
    ],
    [
      "another one may still stand by",
      ["ok: nas-2 stays active, and nas-3 is on standby: 192.168.1.0/24"],
      [route("nas-2", "active"), route("nas", "standby"), route("nas-3", "standby")],
    ],
  ])("%s", (_, lines, all) => {
    const effects = effectsOf(waysOf({ ...NOTHING, routes: all }), "nas");
    expect(
      effects.map(({ tone, text, ways }) => `${tone}: ${text}: ${ways.map(({ place }) => place).join(" ")}`),
    ).toEqual(lines);
  });

  it("the picture shows who takes over, and what is cut off", () => {
    const drawn = (all: Route[]) =>
      waysOf({ ...NOTHING, routes: all }).outs.map((way) => {
        const { tone, carriers } = wayWithout(way, "nas");
        return `${tone}: ${carriers.map(({ name, duty }) => `${name} ${duty}`).join(", ")}`;
      });
    expect(drawn([...routes("192.168.1.0/24"), route("nas-2", "standby")])).toEqual(["ok: nas broken, nas-2 carries"]);
    expect(drawn(routes("192.168.1.0/24"))).toEqual(["bad: nas broken"]);
    expect(drawn([route("other", "active")])).toEqual(["ok: other carries"]);
  });

  it("a machine is none of the vrouters, even if it has the name of one", () => {
    const ways = waysOf({ ...NOTHING, gateways: [gateway()], routes: [route("edge1", "active")] });
    expect([carrierFind(ways, "edge1")?.nodeId, carrierFind(ways, "vrouter.edge1")?.nodeId]).toEqual([
      "edge1",
      undefined,
    ]);
    expect(carrierFind(ways, "")).toBeUndefined();
    expect(effectsOf(ways, "edge1").map(({ text }) => text)).toEqual(["The subnet becomes unreachable"]);
  });
});
