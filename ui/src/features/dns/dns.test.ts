import { expect, it } from "vitest";
import type { LogEvent } from "../../api/types";
import { DNS_CERTIFICATES, DNS_DOMAIN, DNS_NAME, USER, ZONE } from "../../gen/api";
import { domainFold, mayChangeRecord, recordFold } from "./model";
import { certbotCommand, certificateName, zoneFold } from "./zone/model";

const SCOPE = { args: ["t"], complete: true };

it.each([
  ["a name is set", { name: { set: {} } }, true, true],
  ["a name of another tenant is set", { tenantId: "other", name: { set: {} } }, false, false],
  ["a challenge", { name: { challenged: {} } }, true, false],
  ["the zone is set", { tenant: { zoneSet: {} } }, true, false],
  ["the zone is removed", { tenant: { zoneRemoved: {} } }, true, false],
  ["a network is renamed", { cvlan: { updated: { name: "lan" } } }, true, true],
  ["a target is renamed", { node: { updated: { nodeId: "web", name: "www" } } }, true, false],
  ["another machine is renamed", { node: { updated: { nodeId: "db", name: "sql" } } }, false, false],
  ["a target is deleted", { node: { deleted: { nodeId: "web" } } }, true, true],
  ["a machine is restored", { node: { created: { nodeId: "db", restored: {} } } }, true, true],
  ["a route is added", { route: { created: {} } }, false, true],
])("reads the right lists again after %s", (_, body, readsRecords, readsDomains) => {
  const event = { tenantId: "t", ...body } as LogEvent;
  expect(recordFold([{ ...DNS_NAME, nodeIds: ["web"] }], event, SCOPE) === undefined).toBe(readsRecords);
  expect(domainFold([DNS_DOMAIN], event, SCOPE) === undefined).toBe(readsDomains);
});

it.each([
  ["member", "*.apps.office.internal", true],
  ["member", "wiki.backoffice.internal", false],
  ["member", "wiki.corp.example", false],
  ["tenantadmin", "wiki.corp.example", true],
  ["auditor", "wiki.office.internal", false],
])("offers the role %s to change %s: %s", (role, name, expected) => {
  expect(mayChangeRecord({ ...USER, tenantId: "t1", role }, { ...DNS_NAME, cvlan: "office", name })).toBe(expected);
});

it("reads the records again after a rename, if a former target has the last challenge", () => {
  const record = { ...DNS_NAME, certificates: { ...DNS_CERTIFICATES, lastChallengeNode: "db" } };
  const event = { tenantId: "t", node: { updated: { nodeId: "db", name: "sql" } } } as LogEvent;
  expect(recordFold([record], event, SCOPE)).toBeUndefined();
});

it.each([
  [{ tenant: { zoneSet: { name: "new.example" } } }, ["new.example"]],
  [{ tenant: { zoneRemoved: {} } }, []],
  [{ tenantId: "other", tenant: { zoneRemoved: {} } }, ["old.example"]],
  [{ name: { challenged: {} } }, ["old.example"]],
])("the zone after %j", (body, names) => {
  const zones = zoneFold([{ ...ZONE, name: "old.example" }], { tenantId: "t", ...body } as LogEvent, SCOPE);
  expect(zones?.map(({ name }) => name)).toEqual(names);
});

it.each([
  [" Wiki.vpn.example. ", "wiki.vpn.example"],
  ["*.vpn.example", "vpn.example"],
  ["myvpn.example", undefined],
  ["wiki", undefined],
])("%j grants certificates for %s", (typed, name) => expect(certificateName(typed, "vpn.example")).toBe(name));

it("a shell does not expand a wildcard", () =>
  expect(certbotCommand("*.vpn.example")).toMatch(/ -d '\*\.vpn\.example'$/));
