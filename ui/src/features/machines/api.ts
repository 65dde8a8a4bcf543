import { useMemo } from "react";
import { controllerVersion, useSession } from "../../api/session";
import type { Tenant } from "../../api/types";
import { useMinute } from "../../lib/hooks";
import { remember } from "../../lib/remember";
import { useStore } from "../../lib/store";
import { useCvlans } from "../cvlan/model";
import { useGateways } from "../gateway";
import { useNodes, useTopNodes } from "../node/api";
import { useRoutes } from "../route";
import { useTokens } from "../token/model";
import { useRefusals } from "../token/refusals";
import { useUsers } from "../user/api";
import { mayReadUsers } from "../user/model";
import { type Machine, machinesOf, machinesSort, type Sources, sortParse, versionNewest } from "./model";

/** Poll interval on pages that do not list routes. */
export const ROUTES_MS = 30_000;

/** The server-side filter for a tenant that is too large to load completely. */
export interface ServerFilter {
  cvlanId: string;
  text: string;
}
const ALL: ServerFilter = { cvlanId: "", text: "" };
const NONE: readonly never[] = [];

const cachedMachines = remember(({ nowMs, ...sources }: Sources & { nowMs: number }, last: Machine[] | undefined) =>
  machinesOf(sources, nowMs, last),
);

/** The machines of all networks of a tenant. */
export function useMachines(tenant: Tenant | undefined, { cvlanId, text }: ServerFilter = ALL) {
  const id = tenant?.id ?? "";
  const query = useNodes(id, cvlanId, text);
  const session = useSession();
  const users = useUsers(id, id !== "" && session.state === "in" && mayReadUsers(session.user, id));
  const sources = {
    cvlans: useCvlans(id).data?.items ?? NONE,
    tokens: useTokens(id).data?.items ?? NONE,
    refusals: useRefusals(id).data?.items ?? NONE,
    routes: useRoutes(id, ROUTES_MS).data?.items ?? NONE,
    gateways: useGateways(id).data?.items ?? NONE,
    users: users.data?.items ?? NONE,
    nowMs: useMinute(),
  };
  const nodes = query.data?.items;
  return { query, machines: nodes && cachedMachines({ nodes, ...sources }) };
}

/** The top of a large tenant's list in the default order. It lacks refused machines, which depend on all nodes. */
export function useTopMachines(tenantId: string): Machine[] | undefined {
  const nodes = useTopNodes(tenantId);
  const cvlans = useCvlans(tenantId).data?.items ?? NONE;
  return useMemo(() => {
    const sources = { cvlans, tokens: NONE, refusals: NONE, routes: NONE, gateways: NONE };
    return nodes && machinesSort(machinesOf({ nodes, ...sources }, 0), sortParse(""));
  }, [nodes, cvlans]);
}

/** The newest version, or "" if no machine is outdated. */
export function useVersionNewest(machines: readonly Machine[]): string {
  const controller = useStore(controllerVersion, (version) => version);
  return useMemo(() => versionNewest(machines, controller), [machines, controller]);
}
