/** Rollouts: their progress, the labels of their codes, and their folds. */

import type { LogEvent } from "../../api/types";
import * as api from "../../gen/api";
import type { Rollout, RolloutCounts, RolloutNode, RolloutTransition } from "../../gen/cvlan/v1/rollout";
import type { Tone } from "../../kit/state";
import { count } from "../../lib/format";
import { type Fold, itemChange, stamp } from "../../live/fold";
import { useItem, useList, useRefresh } from "../../live/queries";

/** The controller retains fewer. */
const ROLLOUTS_MAX = 100;
/** The controller's limit for one rollout. */
export const ROLLOUT_NODES_MAX = 10_000;

/** Newest first. */
export const useRollouts = (tenant: string) =>
  useList(["rollouts", tenant], api.rolloutList, { tenant }, { max: ROLLOUTS_MAX });

export const useRollout = (tenant: string, rollout: string) =>
  useItem(["rollout", tenant, rollout], api.rolloutGet, { tenant, rollout });

/** For roles without an event stream. */
export const useRolloutsRefresh = (tenant: string) => useRefresh(["rollouts", tenant], ["rollout", tenant]);

/** In the order of the progress bar. */
export const NODE_STATES = ["updated", "failed", "updating", "pending", "skipped"] as const;
export type NodeState = (typeof NODE_STATES)[number];

interface Status {
  tone: Tone;
  label: string;
}

const STATUSES = new Map<string, Status>([
  ["running", { tone: "wait", label: "Running" }],
  ["completed", { tone: "ok", label: "Completed" }],
  ["cancelled", { tone: "off", label: "Cancelled" }],
  ["failed", { tone: "bad", label: "Failed" }],
  ["pending", { tone: "none", label: "Pending" }],
  ["updating", { tone: "wait", label: "Upgrading" }],
  ["updated", { tone: "ok", label: "Upgraded" }],
  ["skipped", { tone: "off", label: "Skipped" }],
]);

const statusOf = (state: string): Status => STATUSES.get(state) ?? { tone: "none", label: state };

/** A rollout may complete despite failures, up to its limit. */
export const rolloutStatus = ({ state, counts }: Rollout): Status =>
  state === "completed" && counts?.failed ? { tone: "warn", label: "Completed with failures" } : statusOf(state);

/** A finished rollout does not track its unfinished nodes. */
export function nodeStatus({ state: rolloutState }: Rollout, state: string): Status {
  if (rolloutState !== "running" && state === "pending") return { tone: "off", label: "Not started" };
  return statusOf(state);
}

const REASONS = new Map([
  ["upgrade_failed", "The upgrade failed"],
  ["timeout", "The machine did not report the new version in time"],
  ["up_to_date", "Already runs this version"],
  ["newer", "Runs a newer version"],
  ["no_agent", "WireGuard device, app or gateway without an agent"],
  ["agent_too_old", "The agent is too old to upgrade itself; upgrade its package manually"],
  ["offline", "Offline"],
  ["disabled", "Disabled"],
  ["deleted", "Deleted"],
  ["failed_before", "Failed to install this version before"],
  ["not_packaged", "Not installed from a package; upgrade it manually"],
  ["locked", "Locked; upgrade it with its package manager"],
  ["overridden", "An administrator changed its desired version"],
  ["cancelled", "Request withdrawn; an installation that had begun may still finish"],
]);

/** An unknown code from a newer controller is shown as it is. */
export const reasonText = ({ reason = "", detail = "" }: Partial<RolloutNode>): string =>
  [REASONS.get(reason) ?? reason, detail].filter(Boolean).join(": ");

/** The non-empty parts of the progress bar. `start` and `width` are percentages. */
export function segmentsOf({ counts }: Rollout) {
  const total = NODE_STATES.reduce((sum, state) => sum + (counts?.[state] ?? 0), 0);
  let before = 0;
  return NODE_STATES.flatMap((state) => {
    const nodes = counts?.[state] ?? 0;
    const start = (100 * before) / total;
    before += nodes;
    return nodes > 0 ? [{ state, nodes, start, width: (100 * nodes) / total }] : [];
  });
}

/** 3 upgraded, 1 failed, 6 pending. */
export const progressText = (rollout: Rollout): string =>
  segmentsOf(rollout)
    .map(({ state, nodes }) => `${count(nodes)} ${nodeStatus(rollout, state).label.toLowerCase()}`)
    .join(", ");

/** Failures come first. Within a state, nodes keep the order of their upgrade. */
export function nodesSorted({ nodes }: Rollout): RolloutNode[] {
  const order = ["failed", "updating", "pending", "updated", "skipped"];
  return nodes.toSorted((a, b) => order.indexOf(a.state) - order.indexOf(b.state));
}

/** Parses a number field. Returns undefined if it is empty, and NaN if it is not an integer from `min` to `max`. */
export function parseCount(text: string, min: number, max: number): number | undefined {
  if (text.trim() === "") return undefined;
  const value = /^\d+$/.test(text.trim()) ? Number(text) : Number.NaN;
  return value >= min && value <= max ? value : Number.NaN;
}

/** Scope: [tenant id]. The list has no nodes, so its counts cannot be derived from an event. */
export const rolloutsFold: Fold<Rollout> = (items, event, { args: [tenantId] }) =>
  event.rollout && event.tenantId === tenantId ? undefined : items;

/** Returns undefined if the event adds a node, because events have no node names. */
function applyTransitions(rollout: Rollout, transitions: readonly Partial<RolloutTransition>[], event: LogEvent) {
  const unapplied = new Map(transitions.map((transition) => [transition.nodeId, transition]));
  const nodes = rollout.nodes.map((node) => {
    const transition = unapplied.get(node.nodeId);
    if (!transition) return node;
    unapplied.delete(node.nodeId);
    return { ...node, reason: "", detail: "", ...transition, changedAt: event.time };
  });
  if (unapplied.size > 0) return undefined;
  const counts: RolloutCounts = { pending: 0, updating: 0, updated: 0, failed: 0, skipped: 0 };
  for (const state of NODE_STATES) counts[state] = nodes.filter((node) => node.state === state).length;
  return [{ ...rollout, nodes, counts, ...stamp(event) }];
}

/** Scope: [tenant id, rollout id]. The list has one item. */
export const rolloutFold: Fold<Rollout> = (items, event) => {
  const [rollout] = items;
  if (!rollout) return items;
  const { progressed, finished } = event.rollout ?? {};
  if (progressed?.rolloutId === rollout.id) return applyTransitions(rollout, progressed.nodes ?? [], event);
  if (finished) {
    const end = { state: finished.state, finishedAt: event.time, ...stamp(event) };
    return itemChange(items, finished.rolloutId, (item) => ({ ...item, ...end }));
  }
  const { updated, deleted } = event.node ?? {};
  const renamedId = deleted?.nodeId ?? (updated?.name && updated.nodeId);
  return renamedId && rollout.nodes.some(({ nodeId }) => nodeId === renamedId) ? undefined : items;
};
