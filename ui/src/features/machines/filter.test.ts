import { describe, expect, it } from "vitest";
import { type Facts, filterHolds, filterParse, versionCompare } from "./filter";
import cases from "./filter.cases.json";

const MACHINES = Object.entries(cases.machines) as [string, Facts][];

const found = (text: string) =>
  MACHINES.filter(([, facts]) => filterHolds(filterParse(text), facts, cases.nowMs))
    .map(([name]) => name)
    .join(" ");

describe("a filter", () => {
  it.each(Object.entries(cases.filters))("“%s” finds: %s", (text, names) => {
    expect(filterParse(text).problem).toBe("");
    expect(found(text)).toBe(names);
  });

  it.each(Object.entries(cases.incomplete))("“%s” is incomplete: %s", (text, problem) => {
    expect(filterParse(text).problem).toBe(problem);
  });

  it("matches a machine that went offline after the last clock tick", () => {
    const facts = { ...(cases.machines.laptop as Facts), offSinceMs: cases.nowMs + 40_000 };
    expect(filterHolds(filterParse("off"), facts, cases.nowMs)).toBe(true);
    expect(filterHolds(filterParse("off 1 minute"), facts, cases.nowMs)).toBe(false);
  });

  it("applies the valid terms of an invalid filter", () => {
    expect(found("tag eu off 30")).toBe("web laptop");
  });
});

it.each([
  ["0.9", "0.10", -1],
  ["0.9.0", "0.9", 0],
  ["1.0.0+aa11", "0.9.9", 1],
])("version %s beside %s", (a, b, sign) => expect(Math.sign(versionCompare(a, b))).toBe(sign));
