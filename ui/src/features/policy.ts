/** Access rules: how their events read, and which events change what the page knows of them. */
import type { Policy } from "../gen/cvlan/v1/policy";
import type { Fold } from "../live/fold";
import type { Noun } from "./noun";
import { type Describe, who } from "./sentence";

/** Rules that a sentence names; beyond, it counts them. */
const NAMED_MAX = 5;

const policyDescribe: Describe = (event, nameOf) => {
  const changed = event.policy?.changed;
  if (!changed) return undefined;
  const { added = [], ended = [], services, tests, subnets, routers, trialEnd } = changed;
  const names = new Set([...added.map(({ rule }) => rule?.name ?? ""), ...ended.map(({ name }) => name)]);
  const rules = names.size > NAMED_MAX ? `${names.size} access rules` : `access rules ${[...names].join(", ")}`;
  const others = subnets ? "the subnets of the access rules" : "the tests or services of the access rules";
  const mode = routers ? ` (routers: ${routers})` : "";
  const what = `${names.size ? rules : routers ? "the access rules" : others}${mode}`;
  const actor = who(event, nameOf);
  if (trialEnd === "taken_back") return { tone: "change", parts: [actor, ` took back the change of ${what}`] };
  if (names.size === 0 && !services && !tests && !subnets && !routers)
    return { tone: "change", parts: [actor, " confirmed the access rules"] };
  return { tone: "change", parts: [actor, ` changed ${what}${changed.confirmBy ? ", on trial" : ""}`] };
};

/**
 * The policy is read again when a name in it changes, because events have ids. `routersNamed` also depends on routes, tags
 * and groups, and `failingTests` on the machines that exist. Scope: [tenant id].
 */
const policyFold: Fold<Partial<Policy>> = (items, event, { args: [tenantId] }) => {
  const { policy, group, cvlan, node, user, route, site } = event;
  const isRenamed =
    user?.deleted || [group, cvlan, node].some((noun) => noun?.updated?.name !== undefined || noun?.deleted);
  const [{ tests = [], routers } = {}] = items;
  const isRegrouped = group || node?.tagsChanged || node?.updated;
  const mayFail = tests.length > 0 && (isRegrouped || node?.created);
  const mayNameRouter = routers !== "separate" && isRegrouped;
  const isStale = policy || isRenamed || route || site || mayFail || mayNameRouter;
  return event.tenantId === tenantId && isStale ? undefined : items;
};

/** Which machines the rules are about also depends on their tags, groups and routes. Scope: [tenant id, …]. */
const answerFold: Fold<unknown> = (items, event, { args: [tenantId] }) => {
  const { policy, group, cvlan, node, route, site } = event;
  return event.tenantId === tenantId && (policy || group || cvlan || node || route || site) ? undefined : items;
};

export const POLICY_NOUN: Noun = {
  describe: policyDescribe,
  folds: { policies: policyFold, "policy-answers": answerFold },
};
