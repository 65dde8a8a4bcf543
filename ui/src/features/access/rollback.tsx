/** The choice of a rollback timer for a change. */
import { useState } from "react";
import { useSession } from "../../api/session";
import type { PolicyPreview } from "../../gen/cvlan/v1/policy";
import { usePendingChanges } from "../change/api";
import { changesPolicy } from "../change/model";
import { useCvlans } from "../cvlan/model";
import { useDomains, useRecords } from "../dns/model";
import { ROUTES_MS } from "../machines/api";
import { useNodes } from "../node/api";
import { useRoutes } from "../route";
import { mayCutOff } from "./own-connection";

/** Seconds until an unconfirmed change is rolled back. */
const CONFIRM_TIMEOUT_S = 300;

const KEY = "cvlan.rollback";

/** Local storage may be unavailable. */
function isRemembered(): boolean {
  try {
    return localStorage.getItem(KEY) === "true";
  } catch {
    return false;
  }
}

function remember(isChosen: boolean): void {
  try {
    localStorage.setItem(KEY, String(isChosen));
  } catch {
    // The choice then applies only to this change.
  }
}

/**
 * The timer is on if the user chose it last time, or if the change could cut off this browser. An edit of the rules
 * joins the user's own pending change, and has no timer beside another user's. A revert clears `mayJoin`.
 * Save only once `isDecided`.
 */
export function useRollback(tenantId: string, preview: Partial<PolicyPreview> | undefined, mayJoin = true) {
  const session = useSession();
  const pending = usePendingChanges(tenantId).data?.items.find((change) => mayJoin && changesPolicy(change));
  const joins = session.state === "in" && pending?.actor?.id === session.user.id;
  const isTaken = pending !== undefined && !joins;
  const lists = {
    cvlans: useCvlans(tenantId),
    nodes: useNodes(tenantId),
    routes: useRoutes(tenantId, ROUTES_MS),
    records: useRecords(tenantId),
    domains: useDomains(tenantId),
  };
  const losses = preview?.losses ?? [];
  const missing = losses.length > 0 ? Object.values(lists).filter(({ data }) => !data) : [];
  // Without one of the lists, any loss of access could be this browser's.
  const isRisky =
    missing.some(({ isError }) => isError) ||
    mayCutOff(location, losses, {
      cvlans: lists.cvlans.data?.items ?? [],
      nodes: lists.nodes.data?.items ?? [],
      routes: lists.routes.data?.items ?? [],
      records: lists.records.data?.items ?? [],
      domains: lists.domains.data?.items ?? [],
    });
  const isDecided = isRisky || missing.length === 0;
  const [wasChosen] = useState(isRemembered);
  const [choice, setChoice] = useState<boolean>();
  const choose = (isChosen: boolean) => {
    setChoice(isChosen);
    remember(isChosen);
  };
  const isOn = joins || (!isTaken && (choice ?? (wasChosen || isRisky)));
  return { seconds: isOn ? CONFIRM_TIMEOUT_S : 0, isRisky, isDecided, joins, isTaken, choose };
}

export function RollbackChoice({ seconds, isRisky, joins, isTaken, choose }: ReturnType<typeof useRollback>) {
  return (
    <label className="mr-auto flex items-center gap-2 touch:min-h-11">
      <input
        type="checkbox"
        className="size-4 shrink-0 accent-solid"
        checked={seconds > 0}
        disabled={joins || isTaken}
        onChange={(event) => choose(event.target.checked)}
      />
      <span>
        Roll back after {CONFIRM_TIMEOUT_S / 60} minutes unless I confirm
        {joins && (
          <span className="block text-xs text-muted">This edit joins the change that awaits confirmation.</span>
        )}
        {isTaken && (
          <span className="block text-xs text-muted">
            Another user's change has the timer. Its rollback keeps this edit.
          </span>
        )}
        {isRisky && (
          <span className="block text-xs text-warn">This change could cut off your connection to the web UI.</span>
        )}
      </span>
    </label>
  );
}
