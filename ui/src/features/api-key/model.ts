/** API keys: how events change their list. */
import type { ApiKey } from "../../gen/cvlan/v1/api_key";
import { expiryOf } from "../../lib/format";
import { type Fold, itemRemove } from "../../live/fold";

export const API_KEY: ApiKey = { id: "", tenantId: "", name: "", role: "", status: "", revision: "0" };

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
