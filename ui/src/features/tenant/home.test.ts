import { describe, expect, it } from "vitest";
import { USER } from "../../api/types";
import { routeParse } from "../../lib/route";
import { homeHref } from "./home";
import { TENANT } from "./model";

describe("the place of a user", () => {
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
    expect(homeHref({ ...USER, tenantId }, tenants, routeParse(hash))).toBe(href);
  });

  it("of the whole cluster is the tenant of the last visit, as long as there is one", () => {
    const home = (last: string, all = tenants) => homeHref(USER, all, routeParse("#/"), last);
    expect([home("globex"), home("gone"), home("globex", [])]).toEqual(["#/globex", "#/acme", undefined]);
  });
});
