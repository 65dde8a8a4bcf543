import { describe, expect, it } from "vitest";
import { USER } from "../../gen/api";
import { PASSWORD_MIN } from "../../gen/constants";
import { event, TENANT_ID } from "../fixtures";
import { isLastSuperadmin, mayManageUsers, mayReadUsers, rolesOf, userFold, userMatches } from "./model";
import { generatePassword, PASSWORD_NONE, passwordDiffers, passwordReady, passwordText } from "./password";

const IDENTITY = { providerId: "p", subject: "s", externalName: "Lovelace@example.com", externalId: "" };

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
    for (const unusable of [{ disabled: true }, { identity: IDENTITY }]) {
      expect(isLastSuperadmin(ada, [ada, { ...bob, role: "superadmin", ...unusable }])).toBe(true);
    }
  });

  it.each([
    [{ user: { disabled: { userId: "1" } } }, { disabled: true, revision: "9" }],
    [{ user: { enabled: { userId: "1" } } }, { disabled: false }],
    [{ user: { profileChanged: { userId: "1", profile: { displayName: "Ada" } } } }, { displayName: "Ada" }],
    [{ totp: { enabled: { userId: "1" } } }, { totp: true }],
    [{ totp: { disabled: { userId: "1" } } }, { totp: false }],
  ])("follow the event %j", (body, changed) => {
    const scope = { args: [TENANT_ID], complete: true };
    expect(userFold([{ ...USER, id: "1" }], event(9, body), scope)).toMatchObject([changed]);
  });

  it.each([
    ["corp disabled", true],
    ["LOVELACE@", true],
    ["local", false],
    ["ada totp", false],
  ])("match “%s”: %s", (text, matches) => {
    const ada = { ...USER, name: "ada", provider: "corp", identity: IDENTITY, disabled: true };
    expect(userMatches(ada, text)).toBe(matches);
  });

  it("have the roles of their scope", () => {
    const names = (tenantId: string) => rolesOf(tenantId).map(([role]) => role);
    expect(names("")).toEqual(["auditor", "superadmin"]);
    expect(names("t1")).toEqual(["basic", "readonly", "auditor", "helpdesk", "member", "tenantadmin"]);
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
