/** API keys: how events change their list. */
import * as api from "../../gen/api";
import type { ApiKey } from "../../gen/cvlan/v1/api_key";
import { expiryOf } from "../../lib/format";
import { type Fold, itemRemove } from "../../live/fold";
import { useList, useRefresh } from "../../live/queries";

/** The controller's limit per tenant. */
const API_KEYS_MAX = 1_000;

/** An empty tenant id selects the cluster-wide keys. */
export const useApiKeys = (tenant: string, enabled = true) =>
  // The log records one use of a key a day. The controller knows later ones.
  useList(["api-keys", tenant], api.apiKeyList, { tenant }, { max: API_KEYS_MAX, enabled, refetchOnMount: "always" });

export const useApiKeysRefresh = (tenant: string) => useRefresh(["api-keys", tenant]);

/** A key with fewer days left is highlighted. */
const EXPIRY_WARNING_DAYS = 7;

export function apiKeyExpiry({ expiresAt = "", status }: Pick<ApiKey, "expiresAt" | "status">, now: number) {
  if (status === "expired") return { tone: "bad", text: "expired" } as const;
  return expiryOf(expiresAt, now, EXPIRY_WARNING_DAYS);
}

/** Scope: [tenant id], which is empty for cluster-wide keys. Events lack the creator and the last use. */
export const apiKeyFold: Fold<ApiKey> = (items, { tenantId = "", apiKey, user }, { args: [scope] }) => {
  if (user?.deleted && items.some(({ createdBy }) => createdBy?.id === user.deleted?.userId)) return undefined;
  if (tenantId !== scope || !apiKey) return items;
  return apiKey.deleted ? itemRemove(items, apiKey.deleted.apiKeyId) : undefined;
};
