import { describe, expect, it } from "vitest";
import type { Chain, ChainLink } from "../../gen/cvlan/v1/policy";
import { routeParse } from "../../lib/route";
import { externalFind } from "./api";
import { chainText, commandsSplit, nameOfLink, styleOf, wiresOf } from "./model";
import { type ChainParams, chainHref, chainParams, nameIn } from "./params";
import { chainTarget } from "./target";

const link = (kind: string, state: string, more: Partial<ChainLink> = {}): ChainLink => ({
  ...{ kind, state, text: `${kind} is ${state}`, remedy: "" },
  ...more,
});
const chain = (links: ChainLink[], more: Partial<Chain> = {}): Chain => ({
  ...{ from: { id: "1", name: "web", cvlan: "prod" }, to: { id: "2", name: "db", cvlan: "prod" } },
  ...{ asked: "all", passes: false, summary: "web does not reach db", links },
  ...more,
});

describe("the check's parameters in the URL", () => {
  const db = { name: "db", cvlan: "prod" };
  it.each<[ChainParams, string]>([
    [{ end: "from", other: "web", port: "" }, "#/acme/prod/db?from=web"],
    [{ end: "to", other: "web.lab", port: "tcp/22" }, "#/acme/prod/db?to=web.lab&port=tcp%2F22"],
    [{ end: "from", other: "", port: "" }, "#/acme/prod/db"],
  ])("%j", (asked, href) => {
    expect(chainHref("acme", db, asked)).toBe(href);
    expect(chainParams(routeParse(href))).toEqual(asked);
  });

  it("names the network of a machine that is in another one", () => {
    expect(nameIn("prod", db)).toBe("db");
    expect(nameIn("lab", db)).toBe("db.prod");
  });
});

describe("the line between the links", () => {
  it.each([
    [
      ["ok", "ok", "unknown"],
      ["whole", "whole"],
    ],
    [
      ["unknown", "ok", "ok"],
      ["unsure", "whole"],
    ],
    // Packets do not reach the links behind the first break.
    [
      ["ok", "broken", "ok", "broken", "unknown"],
      ["whole", "cut", "idle", "idle"],
    ],
    [["ok", "broken"], ["whole"]],
    [[], []],
  ])("%j: %j", (states, wires) => {
    expect(wiresOf(states.map((state) => link("way", state)))).toEqual(wires);
  });

  it("shows an unrecognized state as unknown", () => {
    expect(styleOf(link("way", "slow"))).toEqual(styleOf(link("way", "unknown")));
  });

  it("has the names of the machines at its ends", () => {
    const links = ["sender", "rules", "receiver", "proxy"].map((kind) => link(kind, "ok"));
    expect(links.map((each) => nameOfLink(chain(links), each))).toEqual(["web", "Rules", "db", "proxy"]);
  });
});

describe("the check in the search dialog", () => {
  const stops = chain([
    link("sender", "ok"),
    link("rules", "broken", { text: "no rule opens it", remedy: "`open it`" }),
  ]);

  it("reports where packets stop, and links to the diagram", () => {
    expect(chainTarget("acme", stops, "tcp/22")).toEqual({
      kind: "connectivity",
      name: "web does not reach db: no rule opens it.",
      more: "open it",
      href: "#/acme/prod/db?from=web&port=tcp%2F22",
    });
  });

  it("is on the page of the source if the destination is a subnet", () => {
    const to = { id: "", name: "subnet:printer", cvlan: "prod", external: "subnet:printer" };
    expect(chainTarget("acme", chain([], { to }), "").href).toBe("#/acme/prod/web?to=subnet%3Aprinter");
  });

  it("reports that no link is known to fail", () => {
    const passes = chain([link("sender", "ok")], { passes: true, summary: "nothing keeps web from db" });
    expect(chainText(passes)).toBe("nothing keeps web from db.");
  });
});

it.each([
  ["`cvlanctl node enable db` lets it in", ["cvlanctl node enable db"]],
  ["see `a`, then `b`", ["a", "b"]],
  ["a lone ` begins no command", []],
  ["restart it", []],
])("finds the commands in: %s", (text, commands) => {
  const parts = commandsSplit(text);
  expect(parts.filter(({ isCommand }) => isCommand).map((part) => part.text)).toEqual(commands);
  expect(parts.map((part) => part.text).join("")).toBe(commands.length > 0 ? text.replaceAll("`", "") : text);
});

it.each([
  ["print", true, ["subnet:printer"]],
  ["192.168.1.7", true, ["192.168.1.7"]],
  ["subnet:fd00::/64", true, ["subnet:fd00::/64"]],
  // A machine has this address.
  ["10.64.0.7", false, []],
  ["db", true, []],
])("the field offers external addresses for %s", (text, offersTyped, names) => {
  expect(externalFind(["internet", "subnet:printer"], text, offersTyped).map(({ name }) => name)).toEqual(names);
});

it("draws external addresses behind their router", () => {
  const links = [link("receiver", "ok"), link("network", "ok")];
  const names = (via: string[]) => {
    const to = { id: "", name: "192.168.1.7", cvlan: "prod", external: "subnet:192.168.1.7/32", via };
    return links.map((each) => nameOfLink(chain(links, { to }), each));
  };
  expect(names(["nas"])).toEqual(["nas", "192.168.1.7"]);
  expect(names(["exit-1", "exit-2"])).toEqual(["Router", "192.168.1.7"]);
});
