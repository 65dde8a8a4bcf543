/** The queries, folds, state and start commands of vrouters. */
import * as api from "../../gen/api";
import type { Gateway, VRouter } from "../../gen/cvlan/v1/vrouter";
import type { Tone } from "../../kit/state";
import { shellWord } from "../../lib/format";
import { type Fold, itemAdd, itemChange, itemRemove } from "../../live/fold";
import { usePolling } from "../../live/live";
import { useList } from "../../live/queries";
import { GATEWAYS_MAX } from "../gateway";
import { hostOf } from "../member/model";

/** The controller's limit per cluster. */
const VROUTERS_MAX = 256;
/** No event reports that a gateway's only vrouter is offline. */
const VROUTERS_MS = 15_000;

export function useVrouters(enabled = true) {
  const refetchInterval = usePolling() || VROUTERS_MS;
  return useList(["vrouters"], api.vrouterList, {}, { max: VROUTERS_MAX, enabled, refetchInterval });
}

/** The gateways that a vrouter hosts, across all tenants. */
export const useVrouterGateways = (vrouter: string) =>
  useList(["vrouter-gateways", vrouter], api.vrouterGatewayList, { vrouter }, { max: GATEWAYS_MAX });

const PORT = "51820";

/** Scope: []. */
export const vrouterFold: Fold<VRouter> = (items, event) => {
  const { admitted, joined, updated, removed } = event.vrouter ?? {};
  const revision = event.seq;
  if (admitted) {
    const { vrouterId: id, name, expiresAt } = admitted;
    return itemAdd(items, { ...api.VROUTER, id, name, expiresAt, revision, state: "admitted", createdAt: event.time });
  }
  if (joined) {
    const { vrouterId, endpoint, version } = joined;
    const now = { endpoint, version, revision, state: "joined", joinedAt: event.time };
    return itemChange(items, vrouterId, (item) => ({ ...item, ...now }));
  }
  if (updated) {
    const { vrouterId, endpoint, version, answersNames = false } = updated;
    return itemChange(items, vrouterId, (item) => ({ ...item, endpoint, version, answersNames, revision }));
  }
  if (removed) return itemRemove(items, removed.vrouterId);
  const { drained } = event.vrouter ?? {};
  if (drained) {
    return itemChange(items, drained.vrouterId, (item) => ({ ...item, draining: drained.draining ?? false, revision }));
  }
  // A gateway's removal does not name its vrouters. The verb may also come from a newer controller.
  const { set, unset, standbyChanged } = event.gateway ?? {};
  const mayChangeGateways = event.vrouter || set || unset || standbyChanged || event.cvlan?.deleted;
  return mayChangeGateways && items.length > 0 ? undefined : items;
};

/** Scope: [vrouter id]. */
export const vrouterGatewayFold: Fold<Gateway> = (items, event) =>
  event.gateway || event.vrouter || (items.length > 0 && event.cvlan) ? undefined : items;

export type VRouterState = "joined" | "draining" | "expected" | "expired";

export function vrouterState({ state, expiresAt, draining }: VRouter, now: number): VRouterState {
  if (state === "joined") return draining ? "draining" : "joined";
  return expiresAt && Date.parse(expiresAt) <= now ? "expired" : "expected";
}

const TONES: Readonly<Record<VRouterState, Tone>> = {
  joined: "ok",
  draining: "warn",
  expected: "wait",
  expired: "warn",
};

export const vrouterTone = (vrouter: VRouter, now: number): Tone =>
  vrouter.online === false ? "bad" : TONES[vrouterState(vrouter, now)];

/** HOST:PORT from a typed address, whose port may be missing. */
function endpointOf(typed: string): string {
  const port = /^(?:\[[^\]]*\]|[^:]*):(\d+)$/.exec(typed.trim())?.[1] ?? PORT;
  return `${hostOf(typed) || "HOST"}:${port}`;
}

/** The commands that start a new vrouter, as in docs/gateway.md. */
export const startCommands = (token: string, address: string): string[] => [
  [
    `printf '%s\\n' CVLAN_JOIN_TOKEN=${shellWord(token)} \\`,
    `  CVLAN_ENDPOINT=${shellWord(endpointOf(address))} |`,
    "  sudo install -D -m 600 /dev/stdin /etc/cvlan/vrouter.env",
  ].join("\n"),
  "sudo systemctl enable --now vrouterd",
];
