import { useQuery, useQueryClient } from "@tanstack/react-query";
import { requestJson } from "../../api/session";
import { filled } from "../../api/types";
import type { Provider } from "../../gen/cvlan/v1/provider";
import { listReadWhole, segment } from "../../live/list";
import { usePolling } from "../../live/live";
import { PROVIDER } from "./model";

/** An empty tenant id selects the cluster-wide providers. */
export const providersPath = (tenantId: string) =>
  tenantId ? `/tenants/${segment(tenantId)}/providers` : "/providers";
export const providerPath = ({ tenantId, id }: Provider) => `${providersPath(tenantId)}/${segment(id)}`;

export const useProviders = (tenantId: string, enabled = true) =>
  useQuery({
    queryKey: ["providers", tenantId],
    queryFn: ({ signal }) => listReadWhole(providersPath(tenantId), PROVIDER, signal),
    enabled,
    refetchInterval: usePolling(),
  });

export function useProvidersRefresh(tenantId: string): () => Promise<void> {
  const client = useQueryClient();
  return () => client.invalidateQueries({ queryKey: ["providers", tenantId] });
}

export const providerRead = async (provider: Provider) =>
  filled(PROVIDER, (await requestJson<Provider>("GET", providerPath(provider))).body);
