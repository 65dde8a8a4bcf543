import { expect, it } from "vitest";
import type { Consequence } from "../../gen/cvlan/v1/consequence";
import { consequenceSentences, revocable } from "./model";

const item = (effect: string, kind: string, name: string, more: Partial<Consequence> = {}): Consequence => ({
  ...{ effect, kind, name, id: "", tenant: "acme", cvlan: "", cause: "", action: "", role: "", usesLeft: 0 },
  ...{ throughUser: false, remedy: "", path: "", ...more },
});

it("names rules before routes, and no number of machines hides a user", () => {
  const machines = Array.from({ length: 25 }, (_, n) => item("outlives", "node", `m${n}`));
  const [rule, nodes, users, routes] = consequenceSentences([
    item("deleted", "route", "192.168.1.0/24"),
    ...machines,
    item("outlives", "user", "heir", { role: "tenantadmin" }),
    item("unmatched", "rule", "db-closed", { action: "deny", cause: "node:db" }),
  ]);
  expect(rule).toBe("Rule db-closed (deny) refers to node:db, and will not match a replacement.");
  expect(nodes).toMatch(/machine m19, 5 more\.$/);
  expect(users).toContain("user heir (tenantadmin)");
  expect(routes).toBe("Also deleted: the route to 192.168.1.0/24.");
});

it("revokes only what the account created, and only with a remedy", () => {
  const key = item("outlives", "api_key", "next", { remedy: "delete" });
  const others = [item("outlives", "member", "m2"), item("enrols_again", "token", "t", { remedy: "delete" })];
  expect(revocable([key, ...others])).toEqual([key]);
});
