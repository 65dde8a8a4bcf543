/** API keys: how events change their list. */
import type { ApiKey } from "../../gen/cvlan/v1/api_key";
import { plural, remaining } from "../../lib/format";
import { type Fold, itemRemove } from "../../live/fold";

export const API_KEY: ApiKey = { id: "", tenantId: "", name: "", role: "", status: "", revision: "0" };

const DAY_MS = 86_400_000;
/** A key with fewer days left is highlighted. */
const EXPIRY_WARNING_DAYS = 7;

export function apiKeyExpiry({ expiresAt = "", status }: Pick<ApiKey, "expiresAt" | "status">, now: number) {
  const days = (Date.parse(expiresAt) - now) / DAY_MS;
  if (status === "expired" || days <= 0) return { tone: "bad", text: "expired" } as const;
  const left = days >= 1 ? plural(Math.floor(days), "day") : remaining(expiresAt, now);
  return { tone: days < EXPIRY_WARNING_DAYS ? "warn" : "quiet", text: `${left} left` } as const;
}

/** Scope: [tenant id], which is empty for cluster-wide keys. Events lack the creator and the last use. */
export const apiKeyFold: Fold<ApiKey> = (items, { tenantId = "", apiKey, user }, { args: [scope] }) => {
  if (user?.deleted && items.some(({ createdBy }) => createdBy?.id === user.deleted?.userId)) return undefined;
  if (tenantId !== scope || !apiKey) return items;
  return apiKey.deleted ? itemRemove(items, apiKey.deleted.apiKeyId) : undefined;
};
