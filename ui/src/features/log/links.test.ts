import { afterEach, expect, it } from "vitest";
import { directoryClear, directoryLearnEvent, directoryLearnList } from "../../live/directory";
import { CVLAN_ID, cvlanCreated, event, nodeCreated, nodeDeleted, TENANT_ID } from "../fixtures";
import { thingHref } from "./links";

afterEach(directoryClear);

it("a resource links to its page unless it is deleted", () => {
  directoryLearnList("tenants", [{ id: TENANT_ID, slug: "acme" }]);
  directoryLearnList("vrouters", [{ id: "v", name: "edge" }]);
  for (const each of [cvlanCreated(1, CVLAN_ID, "prod"), nodeCreated(2, "web")]) directoryLearnEvent(each);
  const href = (id: string) => thingHref({ id }, { tenantId: TENANT_ID });
  expect([TENANT_ID, CVLAN_ID, "web", "user-1", "v", "strange", ""].map(href)).toEqual([
    ...["#/acme", "#/acme/prod", "#/acme/~/web", "#/acme/~users", "#/~vrouters", undefined, undefined],
  ]);
  directoryLearnEvent(nodeDeleted(3, "web"));
  // An older event that loads later must not restore the link.
  directoryLearnEvent(nodeCreated(2, "web", { name: "www" }));
  expect(href("web")).toBeUndefined();
  directoryLearnEvent(nodeCreated(4, "web", { restored: {} }));
  directoryLearnEvent(nodeDeleted(3, "web"));
  expect(href("web")).toBe("#/acme/~/web");
});

it("a cluster-wide event links to the cluster-wide users", () => {
  directoryLearnEvent(event(1, {}));
  expect(thingHref({ id: "user-1" }, { tenantId: "" })).toBe("#/~users");
});
