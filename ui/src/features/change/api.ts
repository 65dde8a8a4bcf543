/** The history of settings, reverts and pending changes. These reads are about the present, also on a page of the past. */

import { useQuery } from "@tanstack/react-query";
import { type BodyOf, call, callWithHeaders, type ParamsOf } from "../../api/call";
import { isPast } from "../../api/past";
import { type Keys, PRESENT } from "../../api/session";
import { filled } from "../../api/types";
import * as api from "../../gen/api";
import type { ResourceChange } from "../../gen/cvlan/v1/change";
import type { Change, ChangeList, ChangePlan, DiffItem, PendingChange } from "../../gen/cvlan/v1/history";
import { READS_PRESENT } from "../../live/client";
import type { Snapshot } from "../../live/fold";
import { usePolling } from "../../live/live";
import { useCall } from "../../live/queries";
import { POLICY_KINDS, resourceFilled } from "./model";

/** Maximum number of differences in one response. */
const DIFF_MAX = 500;
/** Maximum number of events that are shown as JSON for one command. */
export const EVENTS_SHOWN_MAX = 20;
/** A page of the past has no event stream. */
const DIFF_POLL_MS = 30_000;
const PENDING_POLL_MS = 5_000;

export const changesFilled = <Item extends { changes: ResourceChange[] }>(item: Item): Item => ({
  ...item,
  changes: item.changes.map(resourceFilled),
});

export async function changesRead(params: ParamsOf<typeof api.changeList>, signal?: AbortSignal): Promise<ChangeList> {
  const { items, nextCursor } = await call(api.changeList, params, { ...PRESENT, signal });
  return { items: items.map((item) => ({ ...item, resources: item.resources.map(resourceFilled) })), nextCursor };
}

export function useChangeEvents({ lastSeq }: Change, from: string) {
  const params = { from, to: lastSeq, limit: EVENTS_SHOWN_MAX };
  return useCall(["change-events", from], api.eventList, params, PRESENT);
}

export interface DiffScope {
  /** Empty for all kinds. */
  kinds: readonly string[];
  /** An id or a name; empty for all resources. */
  id: string;
}

async function diffRead(tenant: string, from: number, { kinds, id }: DiffScope, signal: AbortSignal) {
  const read = async (kind: string) => {
    const params = { tenant, from: String(from), kind, id, limit: DIFF_MAX };
    const { items, omitted } = await call(api.diffGet, params, { ...PRESENT, signal });
    return {
      items: items.map(({ change = {}, origins }): DiffItem => ({ change: resourceFilled(change), origins })),
      omitted,
    };
  };
  const all = await read(kinds.length === 1 ? (kinds[0] ?? "") : "");
  if (kinds.length <= 1) return all;
  if (all.omitted === 0) return { ...all, items: all.items.filter(({ change }) => kinds.includes(change?.kind ?? "")) };
  // Other kinds may have filled the response. The kind `policy` selects all parts of the access rules.
  const found: typeof all = { items: [], omitted: 0 };
  for (const kind of new Set(kinds.map((each) => (POLICY_KINDS.includes(each) ? "policy" : each)))) {
    const { items, omitted } = await read(kind);
    found.items.push(...items);
    found.omitted += omitted;
  }
  return found;
}

/** The differences between the event `from` and the present. */
export const useDiff = (tenantId: string, from: number, scope: DiffScope) =>
  useQuery({
    queryKey: ["diff", tenantId, from, scope],
    queryFn: ({ signal }) => diffRead(tenantId, from, scope, signal),
    meta: READS_PRESENT,
    refetchInterval: DIFF_POLL_MS,
  });

export interface RevertOptions {
  signal?: AbortSignal;
  keys?: Keys;
  reason?: string;
  /** In seconds; 0 needs no confirmation. */
  confirmWithin?: number;
}

/** Plans, applies or reverts settings. */
export async function changeSend<Body, Sent extends BodyOf<Sent, Body>>(
  operation: api.Operation<ParamsOf<typeof api.settingsApply>, Body, ChangePlan>,
  tenant: string,
  body: Sent,
  { confirmWithin = 0, keys, ...options }: RevertOptions,
): Promise<ChangePlan> {
  const params = { tenant, confirmWithin: confirmWithin || undefined };
  // The controller rejects a key that returns with another path.
  const keysOfPath = keys && ((sent: unknown) => keys([params, sent]));
  const plan = await call(operation, params, { ...options, body, keys: keysOfPath });
  return { ...changesFilled(plan), access: plan.access && filled(api.POLICY_PREVIEW, plan.access) };
}

export function usePendingChanges(tenantId: string) {
  const polling = usePolling();
  return useQuery({
    queryKey: ["pending-changes", tenantId],
    queryFn: async ({ signal }): Promise<Snapshot<PendingChange>> => {
      const { body, seq } = await callWithHeaders(api.pendingChangeList, { tenant: tenantId }, { ...PRESENT, signal });
      return { seq, items: body.items.map(changesFilled), complete: true };
    },
    meta: READS_PRESENT,
    refetchInterval: isPast() ? PENDING_POLL_MS : polling,
  });
}
