import { keepPreviousData, useQuery, useQueryClient } from "@tanstack/react-query";
import { type Keys, request, requestJson } from "../../api/session";
import { filled, type Node, type NodeCreateRequest, type NodeUpdateRequest } from "../../api/types";
import type { DeviceFile, NodeColumns, NodeConfigRequest } from "../../gen/cvlan/v1/node";
import type { Snapshot } from "../../live/fold";
import { listRead, segment } from "../../live/list";
import { usePolling } from "../../live/live";
import { nodesOfColumns } from "./columns";
import type { Without } from "./config";
import { NODE } from "./model";

/** Maximum number of nodes in the result of a search. */
export const NODES_MAX = 5_000;

/** A single node has no fold, so it is polled. */
const NODE_MS = 5_000;

/** Paths and warnings have no events, so they are polled. */
const HEALTH_MS = 60_000;

/** All nodes of a tenant, up to the bound of the controller. */
async function nodesRead(tenantId: string, before: readonly Node[] = [], signal: AbortSignal): Promise<Snapshot<Node>> {
  const path = `/tenants/${segment(tenantId)}/nodes:columns`;
  const { body, seq, total } = await requestJson<NodeColumns>("GET", path, { signal });
  const items = nodesOfColumns(tenantId, body, before);
  return { seq, items, complete: items.length >= total };
}

/**
 * An empty tenant id disables the query. `cvlanId` and `search` filter on the controller, for tenants that are too
 * large to load completely. Only filtered results include public keys.
 */
export function useNodes(tenantId: string, cvlanId = "", search = "") {
  const client = useQueryClient();
  const queryKey = ["nodes", tenantId, cvlanId, search];
  return useQuery({
    queryKey,
    queryFn: ({ signal }) => {
      const before = client.getQueryData<Snapshot<Node>>(queryKey)?.items;
      if (!cvlanId && !search) return nodesRead(tenantId, before, signal);
      const params = { ...(cvlanId && { cvlan: cvlanId }), ...(search && { q: search }) };
      return listRead(`/tenants/${segment(tenantId)}/nodes`, params, NODE, NODES_MAX, signal);
    },
    enabled: tenantId !== "",
    placeholderData: (before, query) => (query?.queryKey[1] === tenantId ? keepPreviousData(before) : undefined),
    refetchInterval: usePolling() || HEALTH_MS,
    // `nodesOfColumns` already reuses unchanged nodes.
    structuralSharing: false,
  });
}

/** Searches names, addresses and descriptions on the controller. */
export const nodesFind = async (
  tenantId: string,
  text: string,
  most: number,
  signal: AbortSignal,
  cvlanId = "",
): Promise<Node[]> => {
  const path = `/tenants/${segment(tenantId)}/nodes`;
  const params = { ...(cvlanId && { cvlan: cvlanId }), ...(text && { q: text }) };
  return (await listRead(path, params, NODE, most, signal)).items;
};

/** A node's detail in a picker. It names the owner, who could have given the node a server's name. */
export const nodeHint = ({ ipv4, owner }: Node) => (owner ? `${ipv4}, owned by ${owner}` : ipv4);

const nodePath = (tenantId: string, name: string) => `/tenants/${segment(tenantId)}/nodes/${segment(name)}`;

/** By id, or by a name that only a single CVLAN of the tenant has. */
export const nodeRead = async (tenantId: string, name: string, signal?: AbortSignal): Promise<Node> =>
  filled(NODE, (await requestJson<Node>("GET", nodePath(tenantId, name), signal ? { signal } : {})).body);

/** An empty name disables the query. */
export const useNode = (tenantId: string, name: string) =>
  useQuery({
    queryKey: ["node", tenantId, name],
    queryFn: ({ signal }) => nodeRead(tenantId, name, signal),
    enabled: name !== "",
    refetchInterval: NODE_MS,
  });

/** For roles without the event stream. */
export function useNodesRefresh(): (node: Pick<Node, "tenantId">) => Promise<void> {
  const client = useQueryClient();
  const hasEvents = usePolling() === false;
  return async ({ tenantId }) => {
    void client.invalidateQueries({ queryKey: ["node", tenantId] });
    if (!hasEvents) await client.invalidateQueries({ queryKey: ["nodes", tenantId] });
  };
}

export async function nodeCreate(tenantId: string, body: NodeCreateRequest, keys: Keys): Promise<Node> {
  return filled(NODE, (await requestJson<Node>("POST", `/tenants/${segment(tenantId)}/nodes`, { body, keys })).body);
}

export interface WriteOptions {
  reason?: string;
  ifMatch?: string;
}

/** The update is atomic. */
export async function nodeUpdate(
  { tenantId, id }: Node,
  body: NodeUpdateRequest,
  options: WriteOptions = {},
): Promise<void> {
  await request("PATCH", nodePath(tenantId, id), { ...options, body });
}

/** Records that a device gets a file with today's content. A public key in the request replaces the device's key. */
export async function nodeConfigIssue({ tenantId, id }: Node, body: NodeConfigRequest, reason = ""): Promise<Node> {
  return filled(NODE, (await requestJson<Node>("PUT", `${nodePath(tenantId, id)}/config`, { body, reason })).body);
}

export async function nodeApprove({ tenantId, id }: Node): Promise<void> {
  await request("POST", `${nodePath(tenantId, id)}/approve`);
}

export async function nodeDeleteLost(tenantId: string, id: string, reason: string): Promise<void> {
  await request("PATCH", `/tenants/${segment(tenantId)}/nodes`, {
    body: { nodes: [id], delete: true, lost: true },
    reason,
  });
}

export async function nodeDelete(tenantId: string, id: string, reason: string): Promise<void> {
  await request("DELETE", nodePath(tenantId, id), { reason });
}

/** A device's file without its private key. It is not reloaded while it is shown, except while the gateway is starting. */
export const useDeviceFile = ({ tenantId, id }: Node, { dns, ipv6 }: Without) =>
  useQuery({
    queryKey: ["device-file", tenantId, id, dns, ipv6],
    queryFn: async ({ signal }) => {
      const path = `${nodePath(tenantId, id)}/config?noDns=${dns}&ipv4Only=${ipv6}`;
      return (await requestJson<DeviceFile>("GET", path, { signal })).body as DeviceFile;
    },
    refetchInterval: ({ state }) => state.status === "error" && NODE_MS,
    gcTime: 0,
  });
