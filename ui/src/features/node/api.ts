import { keepPreviousData, type QueryClient, skipToken, useQuery, useQueryClient } from "@tanstack/react-query";
import { call, callWithHeaders } from "../../api/call";
import type { Node, Tenant } from "../../api/types";
import * as api from "../../gen/api";
import type { Snapshot } from "../../live/fold";
import { listRead } from "../../live/list";
import { usePolling } from "../../live/live";
import { useCall } from "../../live/queries";
import { nodesOfColumns } from "./columns";
import type { Without } from "./config";

/** Maximum number of nodes in the result of a search. */
export const NODES_MAX = 5_000;

/** A single node has no fold, so it is polled. */
const NODE_MS = 5_000;

/** Paths and warnings have no events, so they are polled. */
const HEALTH_MS = 60_000;

/** All nodes of a tenant, up to the bound of the controller. */
async function nodesRead(tenantId: string, before: readonly Node[] = [], signal: AbortSignal): Promise<Snapshot<Node>> {
  const { body, seq, total } = await callWithHeaders(api.nodeColumnsGet, { tenant: tenantId }, { signal });
  const items = nodesOfColumns(tenantId, body, before);
  return { seq, items, complete: items.length >= total };
}

/** A smaller tenant loads too fast to gain from another round trip. */
const TOP_FROM_NODES = 2_000;
/** Enough rows to fill a tall screen. */
const TOP_NODES = 50;

const topKey = (tenantId: string) => ["top-nodes", tenantId];

/** Runs before `nodesRead`, because the controller builds one list at a time. */
async function loadTopNodes(client: QueryClient, tenantId: string, signal: AbortSignal): Promise<void> {
  const tenant = client.getQueryData<Snapshot<Tenant>>(["tenants"])?.items.find(({ id }) => id === tenantId);
  if (!tenant || tenant.nodeCount < TOP_FROM_NODES) return;
  try {
    const columns = await call(api.nodeColumnsGet, { tenant: tenantId, limit: TOP_NODES }, { signal });
    client.setQueryData(topKey(tenantId), nodesOfColumns(tenantId, columns));
  } catch {
    // An earlier controller rejects `limit`. The full read reports any other problem.
  }
}

/** The first rows of a large tenant, which `useNodes` loads before the others. Events do not update them. */
export const useTopNodes = (tenantId: string) =>
  useQuery<Node[]>({ queryKey: topKey(tenantId), queryFn: skipToken }).data;

/**
 * An empty tenant id disables the query. `cvlanId` and `search` filter on the controller, for tenants that are too
 * large to load completely. Only filtered results include public keys.
 */
export function useNodes(tenantId: string, cvlanId = "", search = "") {
  const client = useQueryClient();
  const queryKey = ["nodes", tenantId, cvlanId, search];
  return useQuery({
    queryKey,
    queryFn: async ({ signal }) => {
      if (cvlanId || search)
        return listRead(api.nodeList, { tenant: tenantId, cvlan: cvlanId, q: search }, NODES_MAX, signal);
      const before = client.getQueryData<Snapshot<Node>>(queryKey)?.items;
      if (!before) await loadTopNodes(client, tenantId, signal);
      return nodesRead(tenantId, before, signal);
    },
    enabled: tenantId !== "",
    placeholderData: (before, query) => (query?.queryKey[1] === tenantId ? keepPreviousData(before) : undefined),
    refetchInterval: usePolling() || HEALTH_MS,
    // `nodesOfColumns` already reuses unchanged nodes.
    structuralSharing: false,
  });
}

/** Searches names, addresses and descriptions on the controller. */
export const nodesFind = async (tenant: string, q: string, most: number, signal: AbortSignal, cvlan = "") =>
  (await listRead(api.nodeList, { tenant, cvlan, q }, most, signal)).items;

/** A node's detail in a picker. It names the owner, who could have given the node a server's name. */
export const nodeHint = ({ ipv4, owner }: Node) => (owner ? `${ipv4}, owned by ${owner}` : ipv4);

export const nodeParams = ({ tenantId, id }: Node) => ({ tenant: tenantId, node: id });

/** By id, or by a name that only a single CVLAN of the tenant has. An empty name disables the query. */
export const useNode = (tenant: string, node: string) =>
  useCall(["node", tenant, node], api.nodeGet, { tenant, node }, { enabled: node !== "", refetchInterval: NODE_MS });

/** For roles without the event stream. */
export function useNodesRefresh(): (node: Pick<Node, "tenantId">) => Promise<void> {
  const client = useQueryClient();
  const hasEvents = usePolling() === false;
  return async ({ tenantId }) => {
    void client.invalidateQueries({ queryKey: ["node", tenantId] });
    if (!hasEvents) await client.invalidateQueries({ queryKey: ["nodes", tenantId] });
  };
}

/** A device's file without its private key. It is not reloaded while it is shown, except while the gateway is starting. */
export const useDeviceFile = ({ tenantId, id }: Node, { dns, ipv6 }: Without) =>
  useQuery({
    queryKey: ["device-file", tenantId, id, dns, ipv6],
    queryFn: ({ signal }) =>
      call(api.nodeConfigGet, { tenant: tenantId, node: id, noDns: dns, ipv4Only: ipv6 }, { signal }),
    refetchInterval: ({ state }) => state.status === "error" && NODE_MS,
    gcTime: 0,
  });
