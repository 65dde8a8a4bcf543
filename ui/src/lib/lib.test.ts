import { describe, expect, it } from "vitest";
import { jsonTokens } from "../features/log/json";
import {
  age,
  countdown,
  cutMiddle,
  hexOf,
  isolate,
  millis,
  moment,
  naturalCompare,
  plural,
  remaining,
  seconds,
  shellWord,
  splitEnd,
  words,
} from "./format";
import { qrDraw } from "./qr";
import { ROUTE_CLUSTER, routeHref, routeParse } from "./route";

describe("format", () => {
  it("keeps the end of a long name visible", () => {
    expect(splitEnd("printer")).toEqual(["printer", ""]);
    expect(splitEnd("station-of-the-harbour-pier-12")).toEqual(["station-of-the-har", "bour-pier-12"]);
    expect(cutMiddle("station-of-pier-12", 15)).toBe("station…pier-12");
    expect(cutMiddle("station-pier-12", 15)).toBe("station-pier-12");
  });

  it.each([
    [0, "0s"],
    [-5, "0s"],
    [59.9, "59s"],
    [60, "1m"],
    [3_599, "59m"],
    [86_400 * 6, "6d"],
    [86_400 * 8, "1w"],
    [86_400 * 800, "2y"],
  ])("seconds %s", (value, text) => expect(seconds(value)).toBe(text));

  it.each([
    [0, "0 ms"],
    [999, "999 ms"],
    [7_240, "7.2 s"],
    [34_400, "34 s"],
    [125_000, "2m"],
  ])("millis %s", (value, text) => expect(millis(value)).toBe(text));

  it.each([
    "web-2 web-10 web-10-a web-11 worker",
    "10.0.0.9 10.0.0.10 10.0.1.1",
    "0.9.2 0.10 0.10.1",
    "a a1 a1b a2 a10 aa ab",
  ])("sorted naturally: %s", (sorted) => {
    const texts = sorted.split(" ");
    expect([...texts].reverse().sort(naturalCompare)).toEqual(texts);
    expect([...texts].sort((a, b) => naturalCompare(b, a)).reverse()).toEqual(texts);
  });

  it("small ones", () => {
    const now = Date.parse("2026-01-01T00:01:30Z");
    expect(age("2026-01-01T00:00:00Z", now)).toBe("1m");
    expect(remaining("2026-01-01T00:02:00Z", now)).toBe("30s");
    expect(age(undefined, now)).toBe("–");
    expect(plural(1, "node")).toBe("1 node");
    expect(plural(2_000, "node")).toBe("2,000 nodes");
    expect(hexOf("AQL/")).toBe("0102ff");
    expect(hexOf("%")).toBe("");
    expect(hexOf(undefined)).toBe("");
    expect(shellWord("cvj_a-b=")).toBe("cvj_a-b=");
    expect(shellWord("it's; rm")).toBe("'it'\\''s; rm'");
    expect(words(" db, eu\n web ")).toEqual(["db", "eu", "web"]);
    expect(words(" ")).toEqual([]);
    // Direction marks are removed, and the rest is isolated.
    expect(isolate("a\u202Eb\u2069c")).toBe("\u2068abc\u2069");
  });
});

describe("qrDraw", () => {
  it("encodes the maximum length, and reports longer input", () => {
    // Version 40 with the least correction: 2,953 bytes (ISO/IEC 18004, table 7).
    expect(qrDraw("x".repeat(2_953))?.size).toBe(177);
    expect(qrDraw("x".repeat(2_954))).toBeUndefined();
    expect(qrDraw("x")).toEqual({ size: 21, path: expect.stringMatching(/^M[M L\dZ]+Z$/) });
  });
});

it.each([
  ["2026-12-22T14:02:00", "14:02"],
  ["2026-12-21T18:02:00", "yesterday, 18:02"],
  ["2026-12-03T18:02:00", "3 Dec"],
  ["2025-12-22T14:02:00", "22 Dec 2025"],
])("the time %s is shown as “%s”", (time, text) => {
  expect(moment(time, Date.parse("2026-12-22T23:00:00"))).toBe(text);
});

describe("route", () => {
  it.each([
    ["#/", "", "", ""],
    ["#/acme", "acme", "", ""],
    ["#/~cluster", ROUTE_CLUSTER, "", ""],
    ["#/acme/prod", "acme", "prod", ""],
    ["#/acme/prod/web-1", "acme", "prod", "web-1"],
  ])("%s both ways", (href, tenant, cvlan, node) => {
    expect(routeParse(href)).toEqual({ tenant, cvlan, node, query: "" });
    expect(routeHref(tenant, cvlan, node)).toBe(href);
  });

  it("accepts the aliases of pages, for a tenant and for the cluster", () => {
    expect(routeParse("#/acme/~people")).toMatchObject({ tenant: "acme", cvlan: "~users" });
    expect(routeParse("#/~changes?q=db")).toMatchObject({ tenant: "~events", query: "q=db" });
  });

  it("survives malformed input", () => {
    expect(routeParse("")).toMatchObject({ tenant: "", cvlan: "", node: "" });
    expect(routeParse("#/%zz/b")).toMatchObject({ tenant: "", cvlan: "b", node: "" });
    expect(routeParse(routeHref("a/b", "c?", "d#"))).toMatchObject({ tenant: "a/b", cvlan: "c?", node: "d#" });
  });

  it("keeps list parameters in the query string", () => {
    const href = routeHref("acme", "", "", { q: "not tag lab & ?", sort: "" });
    expect(href).toBe("#/acme?q=not+tag+lab+%26+%3F");
    const { tenant, query } = routeParse(href);
    expect([tenant, new URLSearchParams(query).get("q")]).toEqual(["acme", "not tag lab & ?"]);
  });
});

describe("jsonTokens", () => {
  it("restore the input, and distinguish keys from strings", () => {
    const json = JSON.stringify({ a: 'b: \\"c', n: -1.5e3, t: true, l: [null, "x"], o: {} }, null, 2);
    const tokens = jsonTokens(json);
    expect(tokens.map(({ text }) => text).join("")).toBe(json);
    expect(tokens.filter(({ kind }) => kind === "key").map(({ text }) => text)).toEqual([
      '"a"',
      '"n"',
      '"t"',
      '"l"',
      '"o"',
    ]);
    expect(tokens.filter(({ kind }) => kind === "other").map(({ text }) => text)).toEqual(["-1500", "true", "null"]);
  });
});

it.each([
  [299.5, "4:59"],
  [61, "1:01"],
  [-3, "0:00"],
  [7_300, "2h"],
])("counts down from %d s as %s", (left, text) => {
  expect(countdown(new Date(left * 1000).toISOString(), 0)).toBe(text);
});
