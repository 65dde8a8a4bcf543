import { isPast } from "../../api/past";
import type { User } from "../../api/types";
import * as api from "../../gen/api";
import { optionOf } from "../../lib/filter";
import { OBSERVED, periodShown } from "../../live/observations";
import { useCall } from "../../live/queries";
import { hasFlowLogs, useCvlans } from "../cvlan/model";
import { GROUPINGS } from "../diagram/diagram";
import { mayReadFlows } from "../user/model";
import { type FlowFilter, SORTS, VERDICTS } from "./model";

function paramsOf(tenant: string, filter: FlowFilter) {
  const { from, to, involving, port, rule, verdict } = filter;
  return { tenant, from, to, involving, port, rule, verdict: optionOf(VERDICTS, verdict), ...periodShown(filter) };
}

export function useFlows(tenant: string, filter: FlowFilter, limit: number, cursor: string) {
  const params = { ...paramsOf(tenant, filter), sort: optionOf(SORTS, filter.sort), limit, cursor };
  return useCall(["flows", params], api.flowList, params, OBSERVED);
}

export function useFlowGraph(tenant: string, filter: FlowFilter) {
  const params = { ...paramsOf(tenant, filter), by: optionOf(GROUPINGS, filter.by) };
  return useCall(["flow-graph", params], api.flowGraphGet, params, OBSERVED);
}

/** Whether pages other than Traffic show recorded traffic. */
export function useShowsFlows(user: User, tenantId: string): boolean {
  const cvlans = useCvlans(tenantId).data?.items ?? [];
  return mayReadFlows(user) && !isPast() && cvlans.some(hasFlowLogs);
}
