import { describe, expect, it } from "vitest";
import { VROUTER } from "../../gen/api";
import type { Route } from "../../gen/cvlan/v1/route";
import type { Site } from "../../gen/cvlan/v1/site";
import type { Gateway, VRouter } from "../../gen/cvlan/v1/vrouter";
import { FAULT as fault, gateway, NOTHING, route, TWO as two } from "./fixtures";
import type { Known } from "./hops";
import { pathsOf, worstPath } from "./paths";

const vrouters = (...more: Partial<VRouter>[]) =>
  more.map((each, at): VRouter => ({ ...VROUTER, name: `edge${at + 1}`, endpoint: "gw:51820", ...each }));

describe("a gateway", () => {
  const moved = { ...two, active: "edge2", endpoint: "one:51820", activeEndpoint: "two:51820" };
  it.each<[string, string, Partial<Gateway>, Partial<Known>?]>([
    ["ok", "Online. If edge1 fails, 3 devices lose connectivity: there is no standby vrouter", {}],
    ["ok", "Online. If edge1 fails, edge2 takes over", two],
    ["warn", "Online. If edge1 fails now, 3 devices lose connectivity", { ...two, standbyFault: fault }],
    [
      "warn",
      "Online. If edge1 fails now, 1 device loses connectivity",
      { ...two, standbyReady: false, deviceCount: 1 },
    ],
    ["ok", "Online. If edge1 fails, no device can connect: there is no standby vrouter", { deviceCount: 0 }],
    ["bad", "Down: 3 devices lose connectivity", { ...two, fault }],
    ["wait", "Waiting for edge1", { nodeId: "" }],
    ["wait", "Waiting for edge1", {}, { offline: new Set(["gw"]) }],
    [
      "ok",
      "Online. If edge1 fails, edge2 takes over; devices behind NAT depend on edge1",
      two,
      { vrouters: vrouters({}, { endpoint: "other:51820" }) },
    ],
    ["warn", "Online, but devices behind NAT depend on edge1. If edge2 fails, edge1 takes over", moved],
    [
      "warn",
      "Online, but devices cannot reach web and 2 more machines. If edge1 fails, edge2 takes over",
      { ...two, oldMachines: ["web", "db", "ci"] },
    ],
  ])("is %s: %s", (tone, text, more, known = {}) => {
    const [path] = pathsOf({ ...NOTHING, ...known, gateways: [gateway(more)] }).ingress;
    expect(path).toMatchObject({ tone, text });
    // Every state that needs attention has a remedy.
    expect(path?.remedy !== "").toBe(tone !== "ok");
  });
});

describe("a route", () => {
  it.each<[string, string, Route[]]>([
    ["ok", "Online", [route("a", "active")]],
    ["ok", "Online. If a fails, b takes over", [route("a", "active"), route("b", "standby")]],
    [
      "warn",
      "Online, but the standby is not ready for failover",
      [route("a", "active"), route("b", "standby", { fault })],
    ],
    ["bad", "Forwarding fails", [route("a", "active", { fault })]],
    ["bad", "Unreachable", [route("a", "offline", { fault }), route("b", "disabled")]],
    ["off", "Disabled", [route("a", "disabled")]],
    ["off", "Disabled", [route("a", "a word of a newer controller")]],
    ["wait", "a advertises this route, which is awaiting approval", [route("a", "offered")]],
    ["ok", "Online, for machines that select this exit node", [route("a", "active", { prefix: "0.0.0.0/0" })]],
  ])("is %s: %s", (tone, text, routes) => {
    expect(pathsOf({ ...NOTHING, routes }).egress).toMatchObject([{ tone, text }]);
  });

  it("to the internet is one path per exit node, and the worst path is found", () => {
    const exits = ["a", "b"].map((via) => route(via, "active", { prefix: "0.0.0.0/0" }));
    const routes = [...exits, route("c", "offline", { fault })];
    const paths = pathsOf({ ...NOTHING, gateways: [gateway({})], routes });
    expect(paths.egress.map(({ target }) => target)).toEqual(["192.168.1.0/24", "0.0.0.0/0", "0.0.0.0/0"]);
    expect(worstPath(paths)?.remedy).toBe("c: switch it on");
  });
});

describe("a site", () => {
  const site = { name: "berlin", cvlanId: "c", network: "192.168.1.0/24", state: "connected", changedAt: "x" } as Site;
  const check = (more: Partial<Site>, of: Partial<Gateway>, state = "active") => {
    const sites = [{ ...site, ...more }];
    const [path] = pathsOf({ ...NOTHING, gateways: [gateway(of)], routes: [route("gw", state)], sites }).egress;
    return `${path?.tone}: ${path?.text} (${path?.hops.map(({ name, text }) => `${name} ${text}`).join(", ")})`;
  };
  it.each<[string, Partial<Site>, Partial<Gateway>, string?]>([
    ["ok: Online (edge1 is active (IPsec))", {}, {}],
    ["ok: Online. If edge1 fails, edge2 takes over (edge1 is active (IPsec), edge2 is on standby)", {}, two],
    ["bad: The tunnel to the site is down (edge1 has no tunnel to the site)", { state: "waiting" }, {}],
    [
      "wait: edge1 is waiting for the site to connect (edge1 is waiting for the site to connect)",
      { state: "waiting", changedAt: undefined },
      {},
    ],
    ["bad: Unreachable (edge1 is not forwarding)", { state: "offline" }, { fault }, "offline"],
  ])("has the gateway's vrouters: %s", (words, more, of, state) => expect(check(more, of, state)).toBe(words));
});
