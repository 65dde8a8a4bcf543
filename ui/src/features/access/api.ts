import { keepPreviousData, skipToken, useQuery } from "@tanstack/react-query";
import { call } from "../../api/call";
import { filled } from "../../api/types";
import * as api from "../../gen/api";
import type { FlowReplay } from "../../gen/cvlan/v1/flow";
import type { Policy, PolicyPreview, PolicySetRequest } from "../../gen/cvlan/v1/policy";
import { useCall, useItem, useRefresh } from "../../live/queries";
import { type Edit, editApply } from "./edit";

export const usePolicy = (tenant: string) => useItem(["policies", tenant], api.policyGet, { tenant });

/** The last names of deleted machines, networks and users that rules and tests refer to. */
export const useDeletedNames = (tenant: string) =>
  useItem(["policies", tenant, "deleted"], api.policyDeletedNameList, { tenant });

/** The test results, and warnings about ineffective rules. */
export const useCheck = (tenant: string) =>
  useItem(["policy-evaluations", tenant, "check"], api.policyCheck, { tenant });

/** `from`: outbound access of a machine. `to`: inbound access. */
export type Direction = "from" | "to";

export const endParams = (direction: Direction, end: string) => (direction === "from" ? { from: end } : { to: end });

/**
 * The first machines at the other end, by name. `end` is a machine or external addresses. `asApproved`
 * returns the access that a pending machine will have.
 */
export function useReach(tenant: string, direction: Direction, end: string, limit: number, asApproved: boolean) {
  const key = ["policy-evaluations", tenant, "who", direction, end, String(limit), String(asApproved)];
  const params = { tenant, ...endParams(direction, end), limit, asApproved: asApproved || undefined };
  return useItem(key, api.policyWho, params, { placeholderData: keepPreviousData });
}

export interface ReachQuestion {
  direction: Direction;
  end: string;
  /** Empty: all ports. */
  port: string;
}

export interface Question {
  from: string;
  to: string;
  /** Empty: all ports. */
  port: string;
  /** An account: the question is about an SSH login. */
  ssh?: string;
}

export function useExplanation(tenant: string, from: string, to: string, port = "", enabled = true) {
  const key = ["policy-evaluations", tenant, "explain", from, to, port];
  return useItem(key, api.policyExplain, { tenant, from, to, port }, { enabled });
}

/** Reads the page of a replay that begins at `offset`. */
export type ReplayReader = (offset: number) => Promise<FlowReplay | undefined>;

export interface PreviewedDraft {
  tenant: string;
  body: Partial<PolicySetRequest>;
}

export type PagedPreview = PolicyPreview & { readReplay?: ReplayReader; draft?: PreviewedDraft };

/** The first request has no `replayOffset`, which an earlier controller may refuse. */
async function readPreview(
  tenant: string,
  body: Partial<PolicySetRequest>,
  signal: AbortSignal,
  replay = "",
): Promise<PagedPreview> {
  const readReplay = async (replayOffset: number) =>
    (await call(api.policyPreview, { tenant, replay, replayOffset }, { body })).replay;
  return {
    ...(await call(api.policyPreview, { tenant, replay }, { body, signal })),
    readReplay,
    draft: { tenant, body },
  };
}

/** A dry run of an edit, which is passed as JSON. */
export const usePreview = (tenant: string, policy: Policy, edit: string, enabled: boolean) =>
  useQuery({
    queryKey: ["policy-preview", tenant, policy.revision, edit],
    queryFn: ({ signal }) => readPreview(tenant, editApply(policy, JSON.parse(edit) as Edit), signal),
    enabled,
    gcTime: 0,
  });

/** The dry run of the switch to `routers: separate`, for one revision of the policy. */
export const useSeparation = (tenant: string, revision: string) =>
  useQuery({
    queryKey: ["policy-preview", tenant, revision, "separate-routers"],
    queryFn: async ({ signal }) => {
      const options = { body: { dryRun: true }, signal };
      const { changedRules, policy = {}, preview = {} } = await call(api.policySeparateRouters, { tenant }, options);
      return { changedRules, policy: filled(api.POLICY, policy), preview: filled(api.POLICY_PREVIEW, preview) };
    },
    enabled: revision !== "",
    gcTime: 0,
  });

/** Each rule's last use. It reads a month of traffic, so it is not polled. */
export const useUsage = (tenant: string, revision: string | undefined, enabled: boolean) =>
  useCall(
    ["policy-usage", tenant, revision],
    api.policyUsageGet,
    { tenant },
    { enabled: enabled && revision !== undefined, gcTime: 0 },
  );

const SUGGESTION_PERIOD = "30d";

/** The suggested policy as a request. */
export const useSuggestion = (tenant: string, revision: string) =>
  useQuery({
    queryKey: ["policy-preview", tenant, revision, "suggestion"],
    queryFn: async ({ signal }) => {
      const suggestion = await call(api.policySuggest, { tenant, since: SUGGESTION_PERIOD }, { signal });
      const { rules, services, tests, routers } = filled(api.POLICY, suggestion.policy ?? {});
      return { ...suggestion, request: { rules, services, tests, routers } };
    },
    enabled: revision !== "",
    gcTime: 0,
  });

/** The preview of the selected rules, against the traffic that they were suggested for. */
export const useSuggestionPreview = (
  tenant: string,
  revision: string,
  request: Partial<PolicySetRequest> | undefined,
) =>
  useQuery({
    queryKey: ["policy-preview", tenant, revision, "selection", request],
    queryFn: request ? ({ signal }) => readPreview(tenant, request, signal, SUGGESTION_PERIOD) : skipToken,
    gcTime: 0,
  });

export const usePolicyRefresh = (tenant: string) => useRefresh(["policies", tenant], ["policy-evaluations", tenant]);
