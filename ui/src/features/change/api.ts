/** The history of settings, reverts and pending changes. These reads are about the present, also on a page of the past. */

import { useQuery } from "@tanstack/react-query";
import { isPast } from "../../api/past";
import { type Keys, PRESENT, request, requestJson } from "../../api/session";
import type { LogEvent, Wire } from "../../api/types";
import type {
  Change,
  ChangeList,
  ChangePlan,
  Diff,
  DiffItem,
  PendingChange,
  PendingChangeList,
  RevertRequest,
} from "../../gen/cvlan/v1/history";
import type { EventList } from "../../gen/cvlan/v1/log";
import type { ApplyRequest } from "../../gen/cvlan/v1/settings";
import { READS_PRESENT } from "../../live/client";
import type { Snapshot } from "../../live/fold";
import { segment } from "../../live/list";
import { usePolling } from "../../live/live";
import { PREVIEW } from "../access/api";
import { POLICY_KINDS, resourceFilled } from "./model";

/** Maximum number of differences in one response. */
const DIFF_MAX = 500;
/** Maximum number of events that are shown as JSON for one command. */
export const EVENTS_SHOWN_MAX = 20;
/** A page of the past has no event stream. */
const DIFF_POLL_MS = 30_000;
const PENDING_POLL_MS = 5_000;

const tenantPath = (tenantId: string) => `/tenants/${segment(tenantId)}`;

/** Leaves out empty parameters. */
const queryOf = (params: Readonly<Record<string, string>>) =>
  new URLSearchParams(Object.entries(params).filter(([, value]) => value !== ""));

const changeFilled = (wire: Wire<Change>): Change => ({
  ...{ firstSeq: "0", lastSeq: "0", reason: "", omitted: 0, revertible: false, tenantId: "", source: "", ...wire },
  resources: (wire.resources ?? []).map(resourceFilled),
});

export async function changesRead(params: Readonly<Record<string, string>>, signal?: AbortSignal): Promise<ChangeList> {
  const options = { ...PRESENT, ...(signal && { signal }) };
  const { body } = await requestJson<ChangeList>("GET", `/log/changes?${queryOf(params)}`, options);
  return { items: (body.items ?? []).map(changeFilled), nextCursor: body.nextCursor ?? "" };
}

export const useChangeEvents = ({ firstSeq, lastSeq }: Change) =>
  useQuery({
    queryKey: ["change-events", firstSeq],
    queryFn: async ({ signal }): Promise<LogEvent[]> => {
      const path = `/log/events?from=${firstSeq}&to=${lastSeq}&limit=${EVENTS_SHOWN_MAX}`;
      return (await requestJson<EventList>("GET", path, { ...PRESENT, signal })).body.items ?? [];
    },
  });

export interface DiffScope {
  /** Empty for all kinds. */
  kinds: readonly string[];
  /** An id or a name; empty for all resources. */
  id: string;
}

async function diffRead(tenantId: string, from: number, { kinds, id }: DiffScope, signal: AbortSignal) {
  const read = async (kind: string) => {
    const path = `${tenantPath(tenantId)}/diff?${queryOf({ from: String(from), kind, id, limit: String(DIFF_MAX) })}`;
    const { items = [], omitted = 0 } = (await requestJson<Diff>("GET", path, { ...PRESENT, signal })).body;
    const filled = ({ change, origins = [] }: Wire<DiffItem>): DiffItem => ({
      change: resourceFilled(change ?? {}),
      origins,
    });
    return { items: items.map(filled), omitted };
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

export const revert = (tenantId: string, body: Wire<RevertRequest>, options: RevertOptions) =>
  changeSend(tenantId, "revert", body, options);

export async function changeSend(
  tenantId: string,
  action: "revert" | "plan" | "apply",
  body: Wire<RevertRequest> | Wire<ApplyRequest>,
  options: RevertOptions,
): Promise<ChangePlan> {
  const { confirmWithin = 0, keys, ...rest } = options;
  const path = `${tenantPath(tenantId)}/${action}${confirmWithin > 0 ? `?confirmWithin=${confirmWithin}` : ""}`;
  // The controller rejects a key that returns with another path.
  const keysOfPath = keys && ((sent: unknown) => keys([path, sent]));
  const plan = (await requestJson<ChangePlan>("POST", path, { ...rest, body, keys: keysOfPath })).body;
  return {
    ...{ plannedAt: "", notes: [], firstSeq: "0", lastSeq: "0", ...plan },
    changes: (plan.changes ?? []).map(resourceFilled),
    access: plan.access && { ...PREVIEW, ...plan.access },
  };
}

export function usePendingChanges(tenantId: string) {
  const polling = usePolling();
  return useQuery({
    queryKey: ["pending-changes", tenantId],
    queryFn: async ({ signal }): Promise<Snapshot<PendingChange>> => {
      const path = `${tenantPath(tenantId)}/pending-changes`;
      const { body, seq } = await requestJson<PendingChangeList>("GET", path, { ...PRESENT, signal });
      const items = (body.items ?? []).map((item) => ({ ...item, changes: (item.changes ?? []).map(resourceFilled) }));
      return { seq, items, complete: true };
    },
    meta: READS_PRESENT,
    refetchInterval: isPast() ? PENDING_POLL_MS : polling,
  });
}

export async function pendingEnd(
  tenantId: string,
  id: string,
  action: "confirm" | "rollback",
): Promise<Wire<PendingChange>> {
  const response = await request("POST", `${tenantPath(tenantId)}/pending-changes/${segment(id)}/${action}`);
  return (await response.json()) as Wire<PendingChange>;
}
