/**
 * Keeps the lists in React Query up to date: folds events into them, sets the presence of nodes, and reads a list again
 * if its fold cannot know the result.
 */
import type { QueryClient, QueryKey } from "@tanstack/react-query";
import type { LogEvent, Node } from "../api/types";
import type { NodeStateUpdate } from "../gen/cvlan/v1/node";
import type { Fault } from "../gen/cvlan/v1/sync";
import { directoryLearnList } from "./directory";
import { type Folds, itemChange, type Snapshot, snapshotFold } from "./fold";

/** Minimum interval between refetches of a list or the cluster status. */
export const REFRESH_MS = 600;
const PRESENCE_MAX = 20_000;
/** Lists whose faults depend on a node's presence, with the field that has the node's id. */
const FAULTS_BY: Readonly<Record<string, string>> = { gateway: "nodeId", gateways: "nodeId", routes: "viaId" };

export interface Presence {
  online: boolean;
  /** Undefined if unchanged. */
  faults: Fault[] | undefined;
}

export interface Lists {
  apply(
    events: readonly LogEvent[],
    presence: ReadonlyMap<string, Presence>,
    updates: readonly NodeStateUpdate[],
  ): void;
  /** A new stream is open. Presence may have changed in between, and lists that failed may work again. */
  reconnected(): void;
  stop(): void;
}

/** `recent` returns the newest events, which are folded into older responses. */
export function syncLists(client: QueryClient, folds: Folds, recent: () => readonly LogEvent[]): Lists {
  const online = new Map<string, boolean>();
  /** The last update of each node, for responses that are older than the stream. */
  const states = new Map<string, NodeStateUpdate>();
  const refresher = refresherCreate(client);

  const foldInto = (
    key: QueryKey,
    events: readonly LogEvent[],
    updates: ReadonlyMap<string, NodeStateUpdate>,
    isResponse = false,
  ) => {
    const [noun, ...args] = key as string[];
    const fold = folds[noun ?? ""];
    const before = client.getQueryData<Snapshot<never>>(key);
    if (!fold || !before) return;
    const folded = snapshotFold(before, events, fold, args);
    if (!folded) return refresher.schedule(key);
    // A response also reflects health reports, which have no event. It wins over an update of the same age.
    const minSeq = isResponse ? before.seq + 1 : before.seq;
    const after = noun === "nodes" ? statesOverlay(presenceOverlay(folded, online), updates, minSeq) : folded;
    if (after !== before) client.setQueryData(key, after);
  };

  // A response may be older than the stream, so later events are folded in immediately.
  const unsubscribe = client.getQueryCache().subscribe(({ type, query, ...rest }) => {
    if (type !== "updated" || !("action" in rest) || rest.action.type !== "success" || rest.action.manual) return;
    const [noun] = query.queryKey as string[];
    if (!noun || !folds[noun]) return;
    directoryLearnList(noun, (query.state.data as Snapshot<{ id: string }>).items);
    foldInto(query.queryKey, recent(), states, true);
  });

  return {
    apply(events, presence, updates) {
      const latest = new Map(updates.map((update) => [update.nodeId, update]));
      for (const [nodeId, update] of latest) {
        states.delete(nodeId);
        states.set(nodeId, update);
      }
      evictOldest(states);
      // A restored node has the id of a deleted one, and must not inherit its presence.
      for (const { node } of events) if (node?.deleted) online.delete(node.deleted.nodeId);
      for (const [nodeId, state] of presence) {
        online.delete(nodeId);
        online.set(nodeId, state.online);
      }
      evictOldest(online);
      for (const { queryKey } of client.getQueryCache().getAll()) {
        if (presence.size > 0 && hasOtherFaults(client.getQueryData(queryKey), queryKey, presence))
          refresher.schedule(queryKey);
        foldInto(queryKey, events, latest);
        const nodes = queryKey[0] === "nodes" ? client.getQueryData<Snapshot<Node>>(queryKey) : undefined;
        // A gateway's presence determines whether its devices' presence is known.
        const hasGatewayChange =
          presence.size > 0 && nodes?.items.some(({ id, gateway }) => gateway && presence.has(id));
        if (hasGatewayChange) refresher.schedule(queryKey);
        if (hasGatewayChange || events.some(({ gateway }) => gateway)) {
          // Earlier reports about its devices must not override the controller's response.
          for (const { id, throughGateway } of nodes?.items ?? []) if (throughGateway) online.delete(id);
        }
        const after = nodes && faultsPut(nodes, presence);
        if (after !== nodes) client.setQueryData(queryKey, after);
      }
      refresher.schedule(["cluster"]);
    },
    reconnected() {
      online.clear();
      states.clear();
      void client.invalidateQueries({
        predicate: ({ queryKey: [noun], state }) =>
          noun === "nodes" || noun === "cluster" || String(noun) in FAULTS_BY || state.status === "error",
      });
    },
    stop() {
      unsubscribe();
      refresher.stop();
    },
  };
}

function evictOldest(byNode: Map<string, unknown>): void {
  for (const nodeId of byNode.keys()) {
    if (byNode.size <= PRESENCE_MAX) break;
    byNode.delete(nodeId);
  }
}

/** Returns true if the cached faults may be stale. */
function hasOtherFaults(data: unknown, [noun]: QueryKey, presence: ReadonlyMap<string, Presence>): boolean {
  if (!data) return false;
  const field = FAULTS_BY[String(noun)];
  return (
    field !== undefined &&
    (data as Snapshot<Record<string, string>>).items.some((item) => presence.has(item[field] ?? ""))
  );
}

function faultsPut(snapshot: Snapshot<Node>, presence: ReadonlyMap<string, Presence>): Snapshot<Node> {
  let { items } = snapshot;
  for (const [id, { faults }] of presence) {
    if (faults) items = itemChange(items, id, (node) => ({ ...node, faults }));
  }
  return items === snapshot.items ? snapshot : { ...snapshot, items };
}

function statesOverlay(
  snapshot: Snapshot<Node>,
  updates: ReadonlyMap<string, NodeStateUpdate>,
  minSeq: number,
): Snapshot<Node> {
  if (updates.size === 0) return snapshot;
  let changed = false;
  const items = snapshot.items.map((node) => {
    const update = updates.get(node.id);
    if (!update || Number(update.seq) < minSeq) return node;
    const { state, attention, ssh, locked } = update;
    const isSameSsh = JSON.stringify(ssh) === JSON.stringify(node.ssh);
    if (state === node.state && attention === node.attention && locked === node.locked && isSameSsh) return node;
    changed = true;
    return { ...node, state, attention, ssh, locked };
  });
  return changed ? { ...snapshot, items } : snapshot;
}

function presenceOverlay(snapshot: Snapshot<Node>, online: ReadonlyMap<string, boolean>): Snapshot<Node> {
  if (online.size === 0) return snapshot;
  let changed = false;
  const items = snapshot.items.map((node) => {
    const state = online.get(node.id);
    if (state === undefined || state === node.online) return node;
    changed = true;
    const known = { ...node, online: state, presenceKnown: true };
    return state ? known : { ...known, lastSeenAt: new Date().toISOString() };
  });
  return changed ? { ...snapshot, items } : snapshot;
}

/** Batches refetches. */
function refresherCreate(client: QueryClient) {
  const waiting = new Map<string, QueryKey>();
  let timer: ReturnType<typeof setTimeout> | undefined;
  const flush = () => {
    const keys = [...waiting.values()];
    waiting.clear();
    // Do not cancel a running read: with frequent events, a long list would never load.
    for (const queryKey of keys) void client.invalidateQueries({ queryKey, exact: true }, { cancelRefetch: false });
  };
  return {
    schedule(key: QueryKey) {
      if (waiting.size === 0) timer = setTimeout(flush, REFRESH_MS);
      waiting.set(JSON.stringify(key), key);
    },
    stop: () => clearTimeout(timer),
  };
}
