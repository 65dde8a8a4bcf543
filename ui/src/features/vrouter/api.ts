import { useQuery } from "@tanstack/react-query";
import { type Keys, request, requestJson } from "../../api/session";
import type { Wire } from "../../api/types";
import type { VRouterAddRequest, VRouterAddResponse, VRouterUpdateRequest } from "../../gen/cvlan/v1/vrouter";
import { listRead, segment } from "../../live/list";
import { usePolling } from "../../live/live";
import { GATEWAY, GATEWAYS_MAX } from "../gateway";
import { VROUTER } from "./model";

/** The controller's limit per cluster. */
const VROUTERS_MAX = 256;
/** No event reports that a gateway's only vrouter is offline. */
const VROUTERS_MS = 15_000;

export const useVrouters = (enabled = true) =>
  useQuery({
    queryKey: ["vrouters"],
    queryFn: ({ signal }) => listRead("/vrouters", {}, VROUTER, VROUTERS_MAX, signal),
    enabled,
    refetchInterval: usePolling() || VROUTERS_MS,
  });

const vrouterPath = (id: string) => `/vrouters/${segment(id)}`;

/** The gateways that a vrouter hosts, across all tenants. */
export const useVrouterGateways = (id: string) =>
  useQuery({
    queryKey: ["vrouter-gateways", id],
    queryFn: ({ signal }) => listRead(`${vrouterPath(id)}/gateways`, {}, GATEWAY, GATEWAYS_MAX, signal),
    refetchInterval: usePolling(),
  });

export async function vrouterAdd(body: VRouterAddRequest, keys: Keys): Promise<Wire<VRouterAddResponse>> {
  return (await requestJson<VRouterAddResponse>("POST", "/vrouters", { body, keys })).body;
}

export async function vrouterDrain(id: string, draining: boolean, reason: string): Promise<void> {
  const body: VRouterUpdateRequest = { draining };
  await request("PATCH", vrouterPath(id), { body, reason });
}

export async function vrouterRemove(id: string, reason: string): Promise<void> {
  await request("DELETE", vrouterPath(id), { reason });
}
