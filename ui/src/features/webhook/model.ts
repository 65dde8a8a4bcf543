import type { Query } from "@tanstack/react-query";
import * as api from "../../gen/api";
import type { Webhook, WebhookDelivery, WebhookRequest } from "../../gen/cvlan/v1/webhook";
import { draftChanges } from "../../kit/draft";
import { words } from "../../lib/format";
import type { Fold, Snapshot } from "../../live/fold";
import { useList, useRefresh } from "../../live/queries";

/** A delivery is not an event, so the page polls for it. */
const POLL_INTERVAL_MS = 5_000;

/** A webhook of a past moment has no state. */
const refetchInterval = ({ state: { data } }: Query<Snapshot<Webhook>>) =>
  data?.items.some(({ state }) => state) ? POLL_INTERVAL_MS : false;

export const useWebhooks = (tenant: string, showsStates = true) =>
  useList(["webhooks", tenant], api.webhookList, { tenant }, { refetchInterval: showsStates && refetchInterval });

export const useWebhooksRefresh = (tenant: string) => useRefresh(["webhooks", tenant]);

export const webhookParams = ({ tenantId, id }: Webhook) => ({ tenant: tenantId, webhook: id });

export const webhookFold: Fold<Webhook> = (items, { tenantId, webhook }, { args: [scope] }) =>
  tenantId === scope && webhook ? undefined : items;

/** The checkboxes of the form, and the types that each one selects. */
export const TOPICS = [
  { label: "A machine awaits approval", types: ["node.pending_approval"] },
  { label: "A machine goes offline or returns", types: ["node.offline", "node.online"] },
  { label: "A machine has a fault or recovers", types: ["node.faulty", "node.recovered"] },
  { label: "A machine's key expires soon", types: ["node.key_expiring"] },
  { label: "The access rules change", types: ["policy.changed"] },
  { label: "Users or API keys change", types: ["user.*", "api_key.*"] },
];

export function typesToggle(text: string, types: readonly string[], isSelected: boolean): string {
  const others = words(text).filter((type) => !types.includes(type));
  return [...others, ...(isSelected ? types : [])].join(" ");
}

export const WEBHOOK_LABELS = {
  name: "Name",
  url: "URL",
  types: "Types",
  tags: "Tags",
  offlineAfterSeconds: "Offline after (seconds)",
  caCertificate: "CA certificate",
  allowsPrivateAddresses: "Allow private addresses",
  rotateSecret: "Replace the signing secret",
};

export type WebhookDraft = Readonly<Record<keyof typeof WEBHOOK_LABELS, string>>;

export const webhookDraft = (webhook: Webhook): WebhookDraft => ({
  name: webhook.name,
  url: "",
  types: webhook.types.join(" "),
  tags: webhook.tags.join(" "),
  offlineAfterSeconds: String(webhook.offlineAfterSeconds),
  caCertificate: webhook.caCertificate,
  allowsPrivateAddresses: webhook.allowsPrivateAddresses ? "yes" : "",
  rotateSecret: "",
});

export const webhookTidy = (draft: WebhookDraft): WebhookDraft => ({
  ...draft,
  url: draft.url.trim(),
  types: words(draft.types).join(" "),
  tags: words(draft.tags).join(" "),
});

/** Has only the fields that differ from `base`. */
export function webhookRequest(draft: WebhookDraft, base = api.WEBHOOK): WebhookRequest {
  const values = {
    ...draft,
    types: words(draft.types),
    tags: words(draft.tags),
    // The controller rejects 0, and names the range.
    offlineAfterSeconds: /^\d{1,9}$/.test(draft.offlineAfterSeconds) ? Number(draft.offlineAfterSeconds) : 0,
    allowsPrivateAddresses: draft.allowsPrivateAddresses !== "",
    rotateSecret: draft.rotateSecret !== "",
  };
  return Object.fromEntries(draftChanges(webhookDraft(base), draft).map((key) => [key, values[key]]));
}

export function deliveryText({ messageType, result, status, durationMs, error }: WebhookDelivery): string {
  if (result === "delivered") return `${messageType} was delivered: HTTP ${status} in ${durationMs} ms`;
  return `${messageType} ${result === "retrying" ? "will be retried" : "failed"}: ${error}`;
}
