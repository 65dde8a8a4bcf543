import { useQuery, useQueryClient } from "@tanstack/react-query";
import { type Keys, request, requestJson } from "../../api/session";
import { filled, type Wire } from "../../api/types";
import type { Rollout, RolloutCreateRequest } from "../../gen/cvlan/v1/rollout";
import type { Snapshot } from "../../live/fold";
import { listRead, segment } from "../../live/list";
import { usePolling } from "../../live/live";
import { ROLLOUT } from "./model";

/** The controller retains fewer. */
const ROLLOUTS_MAX = 100;
/** The controller's limit for one rollout. */
export const ROLLOUT_NODES_MAX = 10_000;

const rolloutsPath = (tenantId: string) => `/tenants/${segment(tenantId)}/rollouts`;
const rolloutPath = (tenantId: string, id: string) => `${rolloutsPath(tenantId)}/${segment(id)}`;

/** Newest first. An empty tenant id disables the query. */
export const useRollouts = (tenantId: string) =>
  useQuery({
    queryKey: ["rollouts", tenantId],
    queryFn: ({ signal }) => listRead(rolloutsPath(tenantId), {}, ROLLOUT, ROLLOUTS_MAX, signal),
    enabled: tenantId !== "",
    refetchInterval: usePolling(),
  });

export const useRollout = (tenantId: string, id: string) =>
  useQuery({
    queryKey: ["rollout", tenantId, id],
    queryFn: async ({ signal }): Promise<Snapshot<Rollout>> => {
      const { body, seq } = await requestJson<Rollout>("GET", rolloutPath(tenantId, id), { signal });
      return { seq, items: [filled(ROLLOUT, body)], complete: true };
    },
    refetchInterval: usePolling(),
  });

/** For roles without an event stream. */
export function useRolloutsRefresh(tenantId: string): () => Promise<unknown> {
  const client = useQueryClient();
  return () =>
    Promise.all(["rollouts", "rollout"].map((noun) => client.invalidateQueries({ queryKey: [noun, tenantId] })));
}

export const rolloutCreate = async (tenantId: string, body: Wire<RolloutCreateRequest>, keys: Keys, reason: string) =>
  filled(ROLLOUT, (await requestJson<Rollout>("POST", rolloutsPath(tenantId), { body, keys, reason })).body);

export async function rolloutCancel({ tenantId, id }: Rollout, reason: string): Promise<void> {
  await request("POST", `${rolloutPath(tenantId, id)}/cancel`, { reason });
}
