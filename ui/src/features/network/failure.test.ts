import { describe, expect, it } from "vitest";
import { VROUTER } from "../../gen/api";
import type { Route } from "../../gen/cvlan/v1/route";
import type { Gateway } from "../../gen/cvlan/v1/vrouter";
import { effectsOf, findHop, pathWithout } from "./failure";
import { FAULT as fault, gateway, NOTHING, route, TWO as two } from "./fixtures";
import { pathsOf } from "./paths";

describe("if a vrouter fails", () => {
  const otherNetworks = ["one:51820", "two:51820"].map((endpoint, at) => ({
    ...VROUTER,
    name: `edge${at + 1}`,
    endpoint,
  }));
  it.each<[string, string, Partial<Gateway>, object?]>([
    ["edge1", "ok: edge2 takes over", two],
    ["edge1", "warn: edge2 takes over; devices behind NAT depend on edge1", two, { vrouters: otherNetworks }],
    ["edge1", "bad: 3 devices lose connectivity (switch it on)", { ...two, standbyFault: fault }],
    ["edge1", "bad: 3 devices lose connectivity", {}],
    ["edge2", "warn: edge1 stays active, with no standby left", two],
    ["edge2", "off: No effect: edge2 is not ready for failover", { ...two, standbyFault: fault }],
    ["edge1", "off: No effect: edge1 is not forwarding", { ...two, fault }],
  ])("%s: %s", (name, words, more, known) => {
    const paths = pathsOf({ ...NOTHING, ...known, gateways: [gateway(more)] });
    const summary = effectsOf(paths, `vrouter.${name}`).map(
      ({ tone, text, remedy }) => `${tone}: ${text}${remedy && ` (${remedy})`}`,
    );
    expect(summary).toEqual([words]);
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
    const effects = effectsOf(pathsOf({ ...NOTHING, routes: all }), "nas");
    expect(
      effects.map(({ tone, text, paths }) => `${tone}: ${text}: ${paths.map(({ target }) => target).join(" ")}`),
    ).toEqual(lines);
  });

  it("the diagram shows the failover and the unreachable subnets", () => {
    const drawn = (all: Route[]) =>
      pathsOf({ ...NOTHING, routes: all }).egress.map((path) => {
        const { tone, hops } = pathWithout(path, "nas");
        return `${tone}: ${hops.map(({ name, hopState }) => `${name} ${hopState}`).join(", ")}`;
      });
    expect(drawn([...routes("192.168.1.0/24"), route("nas-2", "standby")])).toEqual(["ok: nas broken, nas-2 active"]);
    expect(drawn(routes("192.168.1.0/24"))).toEqual(["bad: nas broken"]);
    expect(drawn([route("other", "active")])).toEqual(["ok: other active"]);
  });

  it("a machine is distinct from a vrouter of the same name", () => {
    const paths = pathsOf({ ...NOTHING, gateways: [gateway()], routes: [route("edge1", "active")] });
    expect([findHop(paths, "edge1")?.nodeId, findHop(paths, "vrouter.edge1")?.nodeId]).toEqual(["edge1", undefined]);
    expect(findHop(paths, "")).toBeUndefined();
    expect(effectsOf(paths, "edge1").map(({ text }) => text)).toEqual(["The subnet becomes unreachable"]);
  });
});
