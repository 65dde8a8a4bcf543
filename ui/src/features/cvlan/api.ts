import { useQuery } from "@tanstack/react-query";
import { type Keys, request, requestJson } from "../../api/session";
import { type Cvlan, type CvlanCreateRequest, filled } from "../../api/types";
import type { CvlanUpdateRequest } from "../../gen/cvlan/v1/cvlan";
import { listRead, segment } from "../../live/list";
import { usePolling } from "../../live/live";
import { CVLAN } from "./model";

const CVLANS_MAX = 5_000;

export const cvlansOf = (tenantId: string) => ({
  queryKey: ["cvlans", tenantId],
  queryFn: ({ signal }: { signal: AbortSignal }) =>
    listRead(`/tenants/${segment(tenantId)}/cvlans`, {}, CVLAN, CVLANS_MAX, signal),
});

/** An empty tenant id disables the query. */
export const useCvlans = (tenantId: string) =>
  useQuery({
    ...cvlansOf(tenantId),
    enabled: tenantId !== "",
    refetchInterval: usePolling(),
  });

export async function cvlanCreate(tenantId: string, body: CvlanCreateRequest, keys: Keys): Promise<Cvlan> {
  return filled(CVLAN, (await requestJson<Cvlan>("POST", `/tenants/${segment(tenantId)}/cvlans`, { body, keys })).body);
}

export async function cvlanDelete(tenantId: string, id: string, reason: string): Promise<void> {
  await request("DELETE", `/tenants/${segment(tenantId)}/cvlans/${segment(id)}`, { reason });
}

export async function cvlanUpdate({ tenantId, id }: Cvlan, body: CvlanUpdateRequest, reason: string): Promise<void> {
  await request("PATCH", `/tenants/${segment(tenantId)}/cvlans/${segment(id)}`, { body, reason });
}
