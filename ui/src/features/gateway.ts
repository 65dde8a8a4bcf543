/** Gateways: the gateway of a CVLAN, how events change it. `cvlan/gateway.tsx` shows it. */
import { useQuery } from "@tanstack/react-query";
import { request, requestJson } from "../api/session";
import { type Cvlan, filled, type LogEvent } from "../api/types";
import type { Gateway, GatewaySetRequest } from "../gen/cvlan/v1/vrouter";
import type { Fold, Snapshot } from "../live/fold";
import { listRead, segment } from "../live/list";
import { usePolling } from "../live/live";

export const GATEWAY: Gateway = {
  ...{ tenantId: "", tenant: "", cvlanId: "", cvlan: "", nodeId: "", vrouters: [], active: "" },
  ...{ endpoint: "", wgPublicKey: "", routes: [], deviceCount: 0, devices: [], standbyReady: false, dns: [] },
  oldMachines: [],
  activeEndpoint: "",
  revision: "0",
};
/** The controller's limit. */
export const GATEWAYS_MAX = 1_000;

const tenantPath = (tenantId: string) => `/tenants/${segment(tenantId)}`;
const gatewayPath = ({ tenantId, id }: Cvlan) => `${tenantPath(tenantId)}/cvlans/${segment(id)}/gateway`;

/** The gateway of a CVLAN, as a list of at most one item. */
export const useGateway = (cvlan: Cvlan, enabled = true) =>
  useQuery({
    queryKey: ["gateway", cvlan.tenantId, cvlan.id],
    queryFn: async ({ signal }): Promise<Snapshot<Gateway>> => {
      // Most CVLANs have none. The browser would report each request for a missing gateway as an error.
      const path = `${tenantPath(cvlan.tenantId)}/gateways`;
      const list = await listRead(path, { q: cvlan.name }, GATEWAY, GATEWAYS_MAX, signal);
      if (!list.items.some(({ cvlanId }) => cvlanId === cvlan.id)) return { ...list, items: [] };
      const { body, seq } = await requestJson<Gateway>("GET", gatewayPath(cvlan), { signal });
      return { seq, items: [filled(GATEWAY, body)], complete: true };
    },
    enabled,
    staleTime: 0,
    refetchInterval: usePolling(),
  });

/** Poll interval for gateway faults. */
const GATEWAYS_MS = 30_000;

/** The list omits device names; `useGateway` has them. */
export const useGateways = (tenantId: string) =>
  useQuery({
    queryKey: ["gateways", tenantId],
    queryFn: ({ signal }) => listRead(`${tenantPath(tenantId)}/gateways`, {}, GATEWAY, GATEWAYS_MAX, signal),
    enabled: tenantId !== "",
    refetchInterval: GATEWAYS_MS,
  });

export async function gatewaySet(cvlan: Cvlan, vrouters: string[]): Promise<void> {
  const body: GatewaySetRequest = { vrouters };
  await request("PUT", gatewayPath(cvlan), { body });
}

export async function gatewayUnset(cvlan: Cvlan, reason: string): Promise<void> {
  await request("DELETE", gatewayPath(cvlan), { reason });
}

/** Returns true if the event may change a gateway's device count. */
function devicesMayChange({ node }: LogEvent): boolean {
  const { created, updated, deleted } = node ?? {};
  return Boolean(created?.throughGateway || updated?.throughGateway !== undefined || deleted);
}

/** Scope: [tenant id, CVLAN id]. Events name neither vrouters nor endpoints, so the gateway is read again. */
export const gatewayFold: Fold<Gateway> = (items, event, { args: [tenantId, cvlanId] }) => {
  const { gateway, node, route, vrouter } = event;
  const reread = items.length > 0 ? undefined : items;
  // Vrouters belong to no tenant.
  if (vrouter) return reread;
  if (event.tenantId !== tenantId) return items;
  if (gateway) {
    const facts = Object.values(gateway) as { cvlanId?: string }[];
    if (!facts.some((fact) => fact.cvlanId === cvlanId)) return items;
    return gateway.unset ? [] : undefined;
  }
  return route || devicesMayChange(event) || node?.updated?.name ? reread : items;
};

/** Scope: [tenant id]. */
export const gatewaysFold: Fold<Gateway> = (items, event, { args: [tenantId] }) => {
  if (event.vrouter && items.length > 0) return undefined;
  if (event.tenantId !== tenantId) return items;
  return event.gateway || (items.length > 0 && devicesMayChange(event)) ? undefined : items;
};
