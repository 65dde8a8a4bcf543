import { useQuery, useQueryClient } from "@tanstack/react-query";
import { type Keys, request, requestJson } from "../../api/session";
import type { ApiKey, ApiKeyCreateRequest, ApiKeyCreateResponse } from "../../gen/cvlan/v1/api_key";
import { listRead, segment } from "../../live/list";
import { usePolling } from "../../live/live";
import { API_KEY } from "./model";

/** The controller's limit per tenant. */
const API_KEYS_MAX = 1_000;

/** An empty tenant id selects the cluster-wide keys. */
const keysPath = (tenantId: string) => (tenantId ? `/tenants/${segment(tenantId)}/api-keys` : "/api-keys");
export const apiKeyPath = ({ tenantId, id }: Pick<ApiKey, "tenantId" | "id">) => `${keysPath(tenantId)}/${segment(id)}`;

export const useApiKeys = (tenantId: string) =>
  useQuery({
    queryKey: ["api-keys", tenantId],
    queryFn: ({ signal }) => listRead(keysPath(tenantId), {}, API_KEY, API_KEYS_MAX, signal),
    refetchInterval: usePolling(),
    // The log records one use of a key a day. The controller knows later ones.
    refetchOnMount: "always",
  });

export function useApiKeysRefresh(tenantId: string): () => Promise<void> {
  const client = useQueryClient();
  return () => client.invalidateQueries({ queryKey: ["api-keys", tenantId] });
}

export const apiKeyCreate = async (tenantId: string, body: ApiKeyCreateRequest, keys: Keys) =>
  (await requestJson<ApiKeyCreateResponse>("POST", keysPath(tenantId), { body, keys })).body;

export async function apiKeyDelete(key: ApiKey, reason: string): Promise<void> {
  await request("DELETE", apiKeyPath(key), { reason });
}
