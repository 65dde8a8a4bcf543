import { expect, it } from "vitest";
import { USER } from "../../gen/api";
import { rowsShown, USER_FILTER, type UserRow } from "./rows";

const row = (name: string, more: Partial<UserRow>): UserRow => ({
  ...USER,
  tenantId: "t",
  name,
  role: "basic",
  machines: 0,
  ...more,
});

const ROWS = [
  row("ann", {
    displayName: "Zoe Meier",
    role: "tenantadmin",
    machines: 10,
    groups: ["it"],
    lastLoginAt: "2026-01-02T00:00:00Z",
  }),
  row("anna", { displayName: "Émile", machines: 2, groups: ["it-ops"], lastLoginAt: "2026-01-01T00:00:00Z" }),
  row("bob", { role: "readonly", disabled: true }),
];

it.each([
  [{}, "bob anna ann"],
  [{ sort: "-machines" }, "ann anna bob"],
  [{ sort: "role" }, "anna bob ann"],
  [{ sort: "-login" }, "ann anna bob"],
  [{ sort: "constructor" }, "bob anna ann"],
  [{ q: "ann" }, "ann anna"],
  [{ q: "meier" }, "ann"],
  [{ group: "it" }, "ann"],
  [{ role: "basic" }, "anna"],
  [{ state: "enabled" }, "anna ann"],
  [{ state: "no-machine" }, "bob"],
])("%j shows %s", (filter, names) => {
  expect(
    rowsShown(ROWS, { ...USER_FILTER, ...filter })
      .map(({ name }) => name)
      .join(" "),
  ).toBe(names);
});
