import { expect, it } from "vitest";
import { localText, periodAt } from "./period";

const MOMENT = "2026-03-08T12:00:00.000Z";

it.each([
  ["7d", "", undefined, "7d", ""],
  ["7d", "", MOMENT, "2026-03-01T12:00:00.000Z", MOMENT],
  ["2026-03-02T00:00:00Z", "1h", MOMENT, "2026-03-02T00:00:00Z", "2026-03-08T11:00:00.000Z"],
  ["99999999999999d", "", MOMENT, "99999999999999d", MOMENT],
])("since %j until %j at %s", (since, until, moment, start, end) => {
  expect(periodAt({ since, until }, moment)).toEqual({ since: start, until: end });
});

it("a field shows a time in the local zone, and nothing for another text", () => {
  expect(new Date(localText(MOMENT)).toISOString()).toBe(MOMENT);
  expect([localText("soon"), localText()]).toEqual(["", ""]);
});
