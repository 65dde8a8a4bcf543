import { expect, it } from "vitest";
import { type Reason, shortlist } from "./shortlist";

const REASONS: Record<string, Reason | false> = {
  a: "used",
  b: "essential",
  c: false,
  d: "attention",
  e: "used",
  f: "current",
};

it.each([
  [2, "bf", "acde"],
  [3, "bdf", "ace"],
  [4, "abdf", "ce"],
  [9, "abdef", "c"],
])("a menu of %i entries shows %s", (most, shown, rest) => {
  const found = shortlist(Object.keys(REASONS), (name) => REASONS[name] ?? false, most);
  expect(found).toEqual({ shown: [...shown], rest: [...rest] });
});
