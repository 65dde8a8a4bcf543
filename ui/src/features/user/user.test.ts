import { describe, expect, it } from "vitest";
import { USER } from "../../api/types";
import { isLastSuperadmin, mayManageUsers, mayReadUsers, rolesOf } from "./model";
import {
  generatePassword,
  PASSWORD_MIN,
  PASSWORD_NONE,
  passwordDiffers,
  passwordReady,
  passwordText,
} from "./password";

describe("users", () => {
  // The role and its tenant, then read and write access to the users of t1, t2 and the cluster.
  it.each([
    ["superadmin", "", "rw rw rw"],
    ["auditor", "", "r r r"],
    ["tenantadmin", "t1", "rw - -"],
    ["auditor", "t1", "r - -"],
    ["member", "t1", "- - -"],
    ["readonly", "t1", "- - -"],
  ])("are for a %s of “%s”: %s", (role, tenantId, may) => {
    const user = { ...USER, role, tenantId };
    const expected = ["t1", "t2", ""].map(
      (place) => `${mayReadUsers(user, place) ? "r" : ""}${mayManageUsers(user, place) ? "w" : ""}` || "-",
    );
    expect(expected.join(" ")).toBe(may);
  });

  it("always have a superadmin", () => {
    const [ada, bob] = [
      { ...USER, id: "1", role: "superadmin" },
      { ...USER, id: "2", role: "auditor" },
    ];
    expect(isLastSuperadmin(ada, [ada, bob])).toBe(true);
    expect(isLastSuperadmin(bob, [ada, bob])).toBe(false);
    expect(isLastSuperadmin(ada, [ada, { ...bob, role: "superadmin" }])).toBe(false);
  });

  it("have the roles of their scope", () => {
    const names = (tenantId: string) => rolesOf(tenantId).map(([role]) => role);
    expect(names("")).toEqual(["superadmin", "auditor"]);
    expect(names("t1")).toEqual(["tenantadmin", "member", "readonly", "auditor"]);
  });
});

describe("a password", () => {
  it("that is generated is long, unambiguous and unique", () => {
    const generated = Array.from({ length: 50 }, generatePassword);
    for (const password of generated) expect(password).toMatch(/^([a-km-np-z2-9]{5}-){3}[a-km-np-z2-9]{5}$/);
    expect(new Set(generated).size).toBe(generated.length);
  });

  const long = "x".repeat(PASSWORD_MIN);
  it.each([
    ["nothing yet", "", "", false, false],
    ["too short", long.slice(1), long.slice(1), false, false],
    ["as many bytes, but no characters", "🐎".repeat(PASSWORD_MIN - 1), "🐎".repeat(PASSWORD_MIN - 1), false, false],
    ["on the way", long, "xx", false, false],
    ["another one", long, "xy", false, true],
    ["too much", long, `${long}x`, false, true],
    ["twice the same", long, long, true, false],
  ])("typed: %s", (_, typed, again, ready, differs) => {
    const password = { ...PASSWORD_NONE, typed, again };
    expect([passwordReady(password), passwordDiffers(password)]).toEqual([ready, differs]);
  });

  it("that is generated takes precedence over a typed one", () => {
    const password = { generated: "drawn", typed: "typed", again: "" };
    expect([passwordReady(password), passwordText(password)]).toEqual([true, "drawn"]);
  });
});
