import { describe, expect, it } from "vitest";
import { TENANT, USER } from "../../gen/api";
import { routeParse } from "../../lib/route";
import { landingHref } from "./landing";

describe("the landing page of a user", () => {
  const tenants = ["globex", "acme"].map((slug, at) => ({ ...TENANT, id: `t${2 - at}`, slug }));
  it.each([
    ["t1", "#/", "#/acme"],
    ["t1", "#/globex/prod", "#/acme"],
    ["t1", "#/acme/prod", undefined],
    ["t1", "#/~cluster", undefined],
    ["t3", "#/", undefined],
    ["", "#/", "#/acme"],
    ["", "#/~events", undefined],
    ["t1", "#/~events", "#/acme"],
  ])("of tenant “%s” at %s: %s", (tenantId, hash, href) => {
    expect(landingHref({ ...USER, tenantId }, tenants, routeParse(hash))).toBe(href);
  });

  it("of the whole cluster is the tenant of the last visit, as long as there is one", () => {
    const redirect = (last: string, all = tenants) => landingHref(USER, all, routeParse("#/"), last);
    expect([redirect("globex"), redirect("gone"), redirect("globex", [])]).toEqual(["#/globex", "#/acme", undefined]);
  });
});
