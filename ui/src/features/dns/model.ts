/** Custom DNS records and split DNS domains: their folds, and the actions that each role is offered. */
import type { User } from "../../api/types";
import * as api from "../../gen/api";
import type { DnsDomain, DnsName } from "../../gen/cvlan/v1/dns";
import { words } from "../../lib/format";
import type { Fold } from "../../live/fold";
import { useList } from "../../live/queries";
import { mayManageNetworks, mayRedirectDns } from "../user/model";

/** The controller's limit of records per tenant. That of domains is lower. */
const ENTRIES_MAX = 1_000;

/** The first word of a list's query key. */
export type Collection = "names" | "domains" | "zone";

export const useRecords = (tenant: string) =>
  useList(["names", tenant], api.nameList, { tenant }, { max: ENTRIES_MAX });

export const useDomains = (tenant: string) =>
  useList(["domains", tenant], api.domainList, { tenant }, { max: ENTRIES_MAX });

export const zoneOf = (cvlan: string) => `${cvlan}.internal`;

const RESERVED_LABELS = ["isatap", "localhost", "wpad"];

export function mayChangeRecord(user: User, { name, cvlan }: DnsName): boolean {
  const suffix = `.${zoneOf(cvlan)}`;
  const isOrdinary = name.endsWith(suffix) && !RESERVED_LABELS.includes(name.slice(0, -suffix.length));
  return isOrdinary ? mayManageNetworks(user) : mayRedirectDns(user);
}

/** The node of the last challenge is no longer a target, so the record has only its name. */
const hasFormerChallenger = ({ nodes, certificates }: DnsName) =>
  certificates?.lastChallengeNode && !nodes.includes(certificates.lastChallengeNode);

/** Scope: [tenant id]. Events have ids and the list has names, so it is read again. */
export const recordFold: Fold<DnsName> = (items, { tenantId, tenant, name, cvlan, node }, { args: [own] }) => {
  if (tenantId !== own) return items;
  // A challenge names one record, but also counts for its twin with or without `*.`.
  if (name) return undefined;
  if (items.length === 0) return items;
  const changed = (node?.updated ?? node?.deleted)?.nodeId;
  const isTarget = changed !== undefined && items.some(({ nodeIds }) => nodeIds.includes(changed));
  const mayRenameChallenger = (node?.updated?.name || node?.deleted) && items.some(hasFormerChallenger);
  const changesZone = tenant?.zoneSet || tenant?.zoneRemoved;
  return cvlan || isTarget || mayRenameChallenger || changesZone || node?.created?.restored ? undefined : items;
};

/** Scope: [tenant id]. The warnings depend on routes and nodes. */
export const domainFold: Fold<DnsDomain> = (items, event, { args: [own] }) => {
  const { tenantId, name, cvlan, route, site, node } = event;
  const mayChangeWarnings = event.policy || cvlan || route || site || node?.created || node?.deleted;
  return tenantId === own && (name?.set || name?.deleted || (items.length > 0 && mayChangeWarnings))
    ? undefined
    : items;
};

/** The targets of a record, or the servers of a domain. */
export const valuesOf = (entry: DnsName | DnsDomain) =>
  "servers" in entry ? entry.servers : [...entry.nodes, ...entry.addresses];

export function entryMatches(entry: DnsName | DnsDomain, text: string): boolean {
  const all = [entry.name, entry.cvlan, ...valuesOf(entry), entry.description].join(" ").toLowerCase();
  return words(text.toLowerCase()).every((word) => all.includes(word));
}
