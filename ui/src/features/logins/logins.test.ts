import { expect, it } from "vitest";
import { isAboutLogins } from "./model";

it.each([
  ["ann logged in", true],
  ["failed Logins", true],
  ["user.logged_in", true],
  ["sign-in", true],
  ["locked out", true],
  ["blog in office", false],
  ["flow logs on", false],
])("the search %j is about logins: %s", (search, expected) => {
  expect(isAboutLogins(search)).toBe(expected);
});
