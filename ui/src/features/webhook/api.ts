import { useQuery, useQueryClient } from "@tanstack/react-query";
import { requestJson } from "../../api/session";
import { filled } from "../../api/types";
import type { Webhook } from "../../gen/cvlan/v1/webhook";
import { listReadWhole, segment } from "../../live/list";
import { WEBHOOK } from "./model";

/** A delivery is not an event, so the page polls for it. */
const POLL_INTERVAL_MS = 5_000;

export const webhooksPath = (tenantId: string) => `/tenants/${segment(tenantId)}/webhooks`;
export const webhookPath = ({ tenantId, id }: Webhook) => `${webhooksPath(tenantId)}/${segment(id)}`;

export const useWebhooks = (tenantId: string) =>
  useQuery({
    queryKey: ["webhooks", tenantId],
    queryFn: ({ signal }) => listReadWhole(webhooksPath(tenantId), WEBHOOK, signal),
    // A webhook of a past moment has no state.
    refetchInterval: (query) => (query.state.data?.items.some(({ state }) => state) ? POLL_INTERVAL_MS : false),
  });

export function useWebhooksRefresh(tenantId: string): () => Promise<void> {
  const client = useQueryClient();
  return () => client.invalidateQueries({ queryKey: ["webhooks", tenantId] });
}

export const webhookRead = async (webhook: Webhook) =>
  filled(WEBHOOK, (await requestJson<Webhook>("GET", webhookPath(webhook))).body);
