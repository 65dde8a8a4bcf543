/** The queries and folds of a node's groups and history. */
import { useQuery } from "@tanstack/react-query";
import { requestJson } from "../../api/session";
import type { LogEvent, Node } from "../../api/types";
import type { Group, GroupList } from "../../gen/cvlan/v1/group";
import type { EventList } from "../../gen/cvlan/v1/log";
import { directoryLearnEvent } from "../../live/directory";
import { eventSeq, type Fold, type Snapshot } from "../../live/fold";
import { segment } from "../../live/list";
import { usePolling } from "../../live/live";

/** The controller's limit for one page. */
const HISTORY_PAGE = 1_000;
/** The API returns the oldest events first, so a longer history lacks its newest ones. */
const HISTORY_PAGES_MAX = 10;

export const useNodeGroups = ({ tenantId, id }: Node) =>
  useQuery({
    queryKey: ["node-groups", tenantId, id],
    queryFn: async ({ signal }): Promise<Snapshot<Group>> => {
      const path = `/tenants/${segment(tenantId)}/nodes/${segment(id)}/groups`;
      const { body, seq } = await requestJson<GroupList>("GET", path, { signal });
      return { seq, items: body.items ?? [], complete: true };
    },
    refetchInterval: usePolling(),
  });

/** Scope: [tenant id, node id]. A node is also in the groups of its owner, so the controller has to decide. */
export const nodeGroupsFold: Fold<Group> = (items, event, { args: [tenantId, nodeId] }) => {
  const isAffected = event.group || event.user?.deleted || event.node?.updated?.nodeId === nodeId;
  return event.tenantId === tenantId && isAffected ? undefined : items;
};

async function historyRead(id: string, signal: AbortSignal): Promise<Snapshot<LogEvent>> {
  const items: LogEvent[] = [];
  let [seq, from] = [0, 0];
  for (let pages = 0; pages < HISTORY_PAGES_MAX; pages += 1) {
    const query = new URLSearchParams({
      id,
      display: "true",
      limit: String(HISTORY_PAGE),
      ...(from > 0 && { from: String(from) }),
    });
    const page = await requestJson<EventList>("GET", `/log/events?${query}`, { signal });
    items.push(...(page.body.items ?? []));
    seq = page.seq;
    from = Number(page.body.nextSeq ?? 0);
    if (from === 0) break;
  }
  for (const event of items) directoryLearnEvent(event);
  return { seq, items, complete: from === 0 };
}

/** The events of a node, oldest first. */
export const useNodeHistory = ({ id }: Node) =>
  useQuery({ queryKey: ["node-history", id], queryFn: ({ signal }) => historyRead(id, signal) });

/** Scope: [node id]. */
export const nodeHistoryFold: Fold<LogEvent> = (items, event, { args: [nodeId] }) => {
  const isOwn = Object.values(event.node ?? {}).some((fact) => fact?.nodeId === nodeId);
  const last = items.at(-1);
  if (!isOwn || (last && eventSeq(last) >= eventSeq(event))) return items;
  return [...items, event].slice(-HISTORY_PAGE * HISTORY_PAGES_MAX);
};
