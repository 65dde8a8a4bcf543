import { keepPreviousData, useQuery, useQueryClient } from "@tanstack/react-query";
import { request, requestJson } from "../../api/session";
import { filled, type Wire } from "../../api/types";
import type { DeletedNameList } from "../../gen/cvlan/v1/consequence";
import type {
  Policy,
  PolicyCheck,
  PolicyExplanation,
  PolicyPreview,
  PolicyReachList,
  PolicySeparation,
  PolicySetRequest,
} from "../../gen/cvlan/v1/policy";
import type { PolicyConversion, PolicyConvertRequest } from "../../gen/cvlan/v1/policy_import";
import type { Snapshot } from "../../live/fold";
import { segment } from "../../live/list";
import { usePolling } from "../../live/live";
import { type Edit, editApply } from "./edit";

const POLICY: Policy = {
  ...{ tenantId: "", rules: [], services: [], tests: [], revision: "0", enforced: true, warnings: [] },
};
const CHECK: PolicyCheck = { tests: [], warnings: [], enforced: true };
export const PREVIEW: PolicyPreview = {
  ...{ gains: [], losses: [], pairsGaining: "0", pairsLosing: "0", tests: [], enforced: true },
};
const REACH: PolicyReachList = { items: [], nextCursor: "" };
const EXPLANATION: PolicyExplanation = { asked: "", verdict: "", open: "", rules: [], enforced: true, warnings: [] };

const path = (tenantId: string) => `/tenants/${segment(tenantId)}/policy`;

/** Wraps one response as a snapshot, so that events can invalidate it. */
export async function readSnapshot<T>(from: string, defaults: T, signal: AbortSignal): Promise<Snapshot<T>> {
  const { body, seq } = await requestJson<T>("GET", from, { signal });
  return { seq, items: [filled(defaults, body as Wire<T>)], complete: true };
}

export const usePolicy = (tenantId: string) =>
  useQuery({
    queryKey: ["policies", tenantId],
    queryFn: ({ signal }) => readSnapshot(path(tenantId), POLICY, signal),
    enabled: tenantId !== "",
    refetchInterval: usePolling(),
  });

/** The last names of deleted machines, networks and users that rules and tests refer to. */
export const useDeletedNames = (tenantId: string) =>
  useQuery({
    queryKey: ["policies", tenantId, "deleted"],
    queryFn: ({ signal }) => readSnapshot<DeletedNameList>(`${path(tenantId)}/deleted`, { items: [] }, signal),
    refetchInterval: usePolling(),
  });

/** The test results, and warnings about ineffective rules. */
export const useCheck = (tenantId: string) =>
  useQuery({
    queryKey: ["policy-evaluations", tenantId, "check"],
    queryFn: ({ signal }) => readSnapshot(`${path(tenantId)}/check`, CHECK, signal),
    refetchInterval: usePolling(),
  });

/** `from`: outbound access of a machine. `to`: inbound access. */
export type Direction = "from" | "to";

/**
 * The first machines at the other end, by name. `end` is a machine or external addresses. `asApproved`
 * returns the access that a pending machine will have.
 */
export const useReach = (tenantId: string, direction: Direction, end: string, most: number, asApproved: boolean) =>
  useQuery({
    queryKey: ["policy-evaluations", tenantId, "who", direction, end, String(most), String(asApproved)],
    queryFn: ({ signal }) => {
      const query = new URLSearchParams({
        [direction]: end,
        limit: String(most),
        ...(asApproved && { asApproved: "true" }),
      });
      return readSnapshot(`${path(tenantId)}/who?${query}`, REACH, signal);
    },
    placeholderData: keepPreviousData,
    refetchInterval: usePolling(),
  });

export interface ReachQuestion {
  direction: Direction;
  end: string;
  /** Empty: all ports. */
  port: string;
}

export function reachRead(
  tenantId: string,
  { direction, end, port }: ReachQuestion,
  most: number,
  signal: AbortSignal,
) {
  const query = new URLSearchParams({ [direction]: end, limit: String(most), ...(port && { port }) });
  return readSnapshot(`${path(tenantId)}/who?${query}`, REACH, signal);
}

export interface Question {
  from: string;
  to: string;
  /** Empty: all ports. */
  port: string;
}

export async function explain(tenantId: string, { from, to, port }: Question, signal: AbortSignal) {
  const query = new URLSearchParams({ from, to, ...(port && { port }) });
  return readSnapshot(`${path(tenantId)}/explain?${query}`, EXPLANATION, signal);
}

/** As `explain`, kept up to date. */
export const useExplanation = (tenantId: string, from: string, to: string, port = "", enabled = true) =>
  useQuery({
    enabled,
    queryKey: ["policy-evaluations", tenantId, "explain", from, to, port],
    queryFn: ({ signal }) => explain(tenantId, { from, to, port }, signal),
    refetchInterval: usePolling(),
  });

/** A dry run of an edit, which is passed as JSON. */
export const usePreview = (tenantId: string, policy: Policy, edit: string) =>
  useQuery({
    queryKey: ["policy-preview", tenantId, policy.revision, edit],
    queryFn: async ({ signal }) => {
      const body = editApply(policy, JSON.parse(edit) as Edit);
      const reply = await requestJson<PolicyPreview>("POST", `${path(tenantId)}/preview`, { body, signal });
      return filled(PREVIEW, reply.body);
    },
    gcTime: 0,
  });

/** The dry run of the switch to `routers: separate`, for one revision of the policy. */
export const useSeparation = (tenantId: string, revision: string) =>
  useQuery({
    queryKey: ["policy-preview", tenantId, revision, "separate-routers"],
    queryFn: async ({ signal }): Promise<PolicySeparation> => {
      const options = { body: { dryRun: true }, signal };
      const { body } = await requestJson<PolicySeparation>("POST", `${path(tenantId)}/separate-routers`, options);
      const { changedRules = [], policy = {}, preview = {} } = body;
      return { changedRules, policy: filled(POLICY, policy), preview: filled(PREVIEW, preview) };
    },
    enabled: revision !== "",
    gcTime: 0,
  });

export async function policyConvert(tenantId: string, body: PolicyConvertRequest): Promise<PolicyConversion> {
  const response = await requestJson<PolicyConversion>("POST", `${path(tenantId)}/convert`, { body });
  return { notes: [], warnings: [], ...response.body };
}

export function usePolicyRefresh(tenantId: string): () => Promise<unknown> {
  const client = useQueryClient();
  return () =>
    Promise.all(
      ["policies", "policy-evaluations"].map((noun) => client.invalidateQueries({ queryKey: [noun, tenantId] })),
    );
}

/** Confirms or rolls back the pending change. `revision` is that of the displayed policy. */
export function usePolicyConfirm(tenantId: string) {
  const refresh = usePolicyRefresh(tenantId);
  return async (takeBack: boolean, revision: string) => {
    try {
      await request("POST", `${path(tenantId)}/confirm`, { body: { takeBack }, ifMatch: revision });
    } finally {
      await refresh();
    }
  };
}

/** `revision` is that of the policy that the dry run was made from. `force` accepts the losses that it showed. */
export function useSeparateRouters(tenantId: string) {
  const refresh = usePolicyRefresh(tenantId);
  return async (confirmWithinS: number, revision: string, force: boolean) => {
    try {
      const body = { confirmWithinSeconds: String(confirmWithinS), force };
      await request("POST", `${path(tenantId)}/separate-routers`, { body, ifMatch: revision });
    } finally {
      await refresh();
    }
  };
}

/** `revision` is that of the policy that the preview was made from. */
export function usePolicySave(tenantId: string) {
  const refresh = usePolicyRefresh(tenantId);
  return async (body: PolicySetRequest, revision: string, reason = "") => {
    try {
      await request("PUT", path(tenantId), { body, ifMatch: revision, reason });
    } finally {
      await refresh();
    }
  };
}
