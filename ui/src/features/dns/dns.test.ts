import { expect, it } from "vitest";
import type { LogEvent } from "../../api/types";
import { DNS_DOMAIN, DNS_NAME, USER } from "../../gen/api";
import { domainFold, mayChangeRecord, recordFold } from "./model";

const SCOPE = { args: ["t"], complete: true };

it.each([
  ["a name is set", { name: { set: {} } }, true, true],
  ["a name of another tenant is set", { tenantId: "other", name: { set: {} } }, false, false],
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
