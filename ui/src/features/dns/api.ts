import { useQuery, useQueryClient } from "@tanstack/react-query";
import { requestJson } from "../../api/session";
import { filled } from "../../api/types";
import type { DnsDomain, DnsName } from "../../gen/cvlan/v1/dns";
import { listRead, segment } from "../../live/list";
import { usePolling } from "../../live/live";
import { DOMAIN, RECORD } from "./model";

/** The controller's limit of records per tenant. That of domains is lower. */
const ENTRIES_MAX = 1_000;

/** The last segment of a list's path, and the first word of its query key. */
export type Collection = "names" | "domains";

export const listPath = (collection: Collection, tenantId: string) => `/tenants/${segment(tenantId)}/${collection}`;

export const entryPath = (collection: Collection, { tenantId, id }: DnsName | DnsDomain) =>
  `${listPath(collection, tenantId)}/${segment(id)}`;

function useEntries<T>(collection: Collection, tenantId: string, defaults: T) {
  return useQuery({
    queryKey: [collection, tenantId],
    queryFn: ({ signal }) => listRead(listPath(collection, tenantId), {}, defaults, ENTRIES_MAX, signal),
    enabled: tenantId !== "",
    refetchInterval: usePolling(),
  });
}

/** An empty tenant id disables the query. */
export const useRecords = (tenantId: string) => useEntries("names", tenantId, RECORD);
export const useDomains = (tenantId: string) => useEntries("domains", tenantId, DOMAIN);

export const recordRead = async (record: DnsName) =>
  filled(RECORD, (await requestJson<DnsName>("GET", entryPath("names", record))).body);

export const domainRead = async (domain: DnsDomain) =>
  filled(DOMAIN, (await requestJson<DnsDomain>("GET", entryPath("domains", domain))).body);

export function useEntriesRefresh(collection: Collection, tenantId: string): () => Promise<void> {
  const client = useQueryClient();
  return () => client.invalidateQueries({ queryKey: [collection, tenantId] });
}
