/** Custom DNS records and split DNS domains: their folds, and the actions that each role is offered. */
import type { User } from "../../api/types";
import type { DnsDomain, DnsName } from "../../gen/cvlan/v1/dns";
import { words } from "../../lib/format";
import type { Fold } from "../../live/fold";
import { mayManageNetworks, mayRedirectDns } from "../user/model";

const COMMON = { id: "", tenantId: "", cvlanId: "", cvlan: "", name: "", description: "", revision: "0" };
export const RECORD: DnsName = { ...COMMON, nodeIds: [], nodes: [], addresses: [], state: "" };
export const DOMAIN: DnsDomain = { ...COMMON, servers: [], warnings: [] };

export const zoneOf = (cvlan: string) => `${cvlan}.internal`;

const RESERVED_LABELS = ["isatap", "localhost", "wpad"];

export function mayChangeRecord(user: User, { name, cvlan }: DnsName): boolean {
  const suffix = `.${zoneOf(cvlan)}`;
  const isOrdinary = name.endsWith(suffix) && !RESERVED_LABELS.includes(name.slice(0, -suffix.length));
  return isOrdinary ? mayManageNetworks(user) : mayRedirectDns(user);
}

/** Scope: [tenant id]. Events have ids and the list has names, so it is read again. */
export const recordFold: Fold<DnsName> = (items, { tenantId, name, cvlan, node }, { args: [own] }) => {
  if (tenantId !== own) return items;
  if (name) return undefined;
  if (items.length === 0) return items;
  const changed = (node?.updated ?? node?.deleted)?.nodeId;
  const isTarget = changed !== undefined && items.some(({ nodeIds }) => nodeIds.includes(changed));
  return cvlan || isTarget || node?.created?.restored ? undefined : items;
};

/** Scope: [tenant id]. The warnings depend on routes and nodes. */
export const domainFold: Fold<DnsDomain> = (items, event, { args: [own] }) => {
  const { tenantId, name, cvlan, route, site, node } = event;
  const mayChangeWarnings = event.policy || cvlan || route || site || node?.created || node?.deleted;
  return tenantId === own && (name || (items.length > 0 && mayChangeWarnings)) ? undefined : items;
};

/** The targets of a record, or the servers of a domain. */
export const valuesOf = (entry: DnsName | DnsDomain) =>
  "servers" in entry ? entry.servers : [...entry.nodes, ...entry.addresses];

export function entryMatches(entry: DnsName | DnsDomain, text: string): boolean {
  const all = [entry.name, entry.cvlan, ...valuesOf(entry), entry.description].join(" ").toLowerCase();
  return words(text.toLowerCase()).every((word) => all.includes(word));
}
