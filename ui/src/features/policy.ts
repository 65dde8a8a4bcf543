/** Access rules: how their events read, and which events change what the page knows of them. */
import type { Fold } from "../live/fold";
import type { Noun } from "./noun";
import { type Describe, who } from "./sentence";

/** Rules that a sentence names; beyond, it counts them. */
const NAMED_MAX = 5;

const policyDescribe: Describe = (event, nameOf) => {
  const changed = event.policy?.changed;
  if (!changed) return undefined;
  const { added = [], ended = [], services, tests, trialEnd } = changed;
  const names = new Set([...added.map(({ rule }) => rule?.name ?? ""), ...ended.map(({ name }) => name)]);
  const rules = names.size > NAMED_MAX ? `${names.size} access rules` : `access rules ${[...names].join(", ")}`;
  const what = names.size ? rules : "the tests or services of the access rules";
  const actor = who(event, nameOf);
  if (trialEnd === "taken_back") return { tone: "change", parts: [actor, ` took back the change of ${what}`] };
  if (names.size === 0 && !services && !tests) return { tone: "change", parts: [actor, " confirmed the access rules"] };
  return { tone: "change", parts: [actor, ` changed ${what}${changed.confirmBy ? ", on trial" : ""}`] };
};

/** An event has ids, and rules have the names that things have now: so they are read again. Scope: [tenant id]. */
const policyFold: Fold<unknown> = (items, event, { args: [tenantId] }) => {
  const { policy, group, cvlan, node, user } = event;
  const isRenamed =
    user?.deleted || [group, cvlan, node].some((noun) => noun?.updated?.name !== undefined || noun?.deleted);
  return event.tenantId === tenantId && (policy || isRenamed) ? undefined : items;
};

/** Which machines the rules are about also depends on their tags and groups. Scope: [tenant id, …]. */
const answerFold: Fold<unknown> = (items, event, { args: [tenantId] }) => {
  const { policy, group, cvlan, node } = event;
  return event.tenantId === tenantId && (policy || group || cvlan || node) ? undefined : items;
};

export const POLICY_NOUN: Noun = {
  describe: policyDescribe,
  folds: { policies: policyFold, "policy-answers": answerFold },
};
