/** A change of one item of the policy, such as a rule, as a request for the whole policy. */
import type { Problem } from "../../api/problem";
import type {
  Policy,
  PolicyAutoApprover,
  PolicyRule,
  PolicyService,
  PolicySetRequest,
  PolicySshRule,
  PolicySubnet,
  PolicyTagOwner,
  PolicyTest,
} from "../../gen/cvlan/v1/policy";

export interface Lists {
  rules: PolicyRule;
  ssh: PolicySshRule;
  services: PolicyService;
  subnets: PolicySubnet;
  tests: PolicyTest;
  tagOwners: PolicyTagOwner;
  autoApprovers: PolicyAutoApprover;
}

/** Without `before` it adds, and without `after` it deletes. */
export interface Edit<List extends keyof Lists = keyof Lists> {
  list: List;
  before: Lists[List] | undefined;
  after: Lists[List] | undefined;
}

export type Item = Lists[keyof Lists];

/** A request that omits one of these lists leaves it unchanged. */
const isOptional = (list: keyof Lists) =>
  list === "subnets" || list === "tagOwners" || list === "autoApprovers" || list === "ssh";

const itemsOf = (policy: Policy, list: keyof Lists): readonly Item[] =>
  isOptional(list) ? (policy[list]?.items ?? []) : policy[list];

const keyOf = (item: Item): string => ("name" in item ? item.name : JSON.stringify(item));

/** The item's index in the current policy, or -1 if it was deleted. */
export const editIndex = (policy: Policy, { list, before }: Edit): number =>
  before ? itemsOf(policy, list).findIndex((item) => keyOf(item) === keyOf(before)) : -1;

/**
 * The request omits the optional lists unless they are edited, so the controller keeps them. It repeats the mode
 * `separate`, which the controller requires. An item that was deleted meanwhile is added again.
 */
export function editApply(policy: Policy, edit: Edit, confirmWithinS = 0): PolicySetRequest {
  const { rules, services, tests } = policy;
  const items = [...itemsOf(policy, edit.list)];
  const at = editIndex(policy, edit);
  const after = edit.after ? [edit.after] : [];
  if (at < 0) items.push(...after);
  else items.splice(at, 1, ...after);
  const edited = { [edit.list]: isOptional(edit.list) ? { items } : items };
  const mode = policy.routers === "separate" && { routers: policy.routers };
  // A request without SSH rules and SSH tests keeps both, so it could not delete the last such test.
  const ssh = edit.before && "ssh" in edit.before && { ssh: policy.ssh ?? { items: [] } };
  return { rules, services, tests, confirmWithinSeconds: String(confirmWithinS), ...mode, ...ssh, ...edited };
}

/** The stored version of the edited item; undefined if it is new or was deleted. */
export const editStored = (policy: Policy, edit: Edit): Item | undefined =>
  itemsOf(policy, edit.list)[editIndex(policy, edit)];

/** Returns true if another user has changed the item since the edit began. */
export function editIsStale(policy: Policy, edit: Edit): boolean {
  if (!edit.before) return false;
  return JSON.stringify(editStored(policy, edit)) !== JSON.stringify(edit.before);
}

/** The rules that `others` lacks, or has in another form. */
export function rulesMissing(rules: readonly PolicyRule[], others: readonly PolicyRule[]): PolicyRule[] {
  // A suggestion has `disabled: false` where the policy omits the field.
  const textOf = (rule: PolicyRule) => JSON.stringify({ ...rule, disabled: rule.disabled || undefined });
  const known = new Set(others.map(textOf));
  return rules.filter((rule) => !known.has(textOf(rule)));
}

/** `rule-3`: a name that no rule has. */
export function nameFree(rules: readonly { name: string }[], prefix = "rule"): string {
  const names = new Set(rules.map(({ name }) => name));
  let number = rules.length + 1;
  while (names.has(`${prefix}-${number}`)) number += 1;
  return `${prefix}-${number}`;
}

/** A validation error from the controller. */
export interface Fault {
  /** Empty if the error concerns no single field. */
  field: string;
  text: string;
}

const LOCATION_KINDS: Readonly<Record<keyof Lists, string>> = {
  rules: "rule",
  ssh: "ssh_rule",
  services: "service",
  subnets: "subnet",
  tests: "test",
  tagOwners: "tag",
  autoApprovers: "approval",
};

/** Places an error beside its field. An error about another item than the edited one keeps its whole detail. */
export function faultOf({ detail, location }: Pick<Problem, "detail" | "location">, policy: Policy, edit: Edit): Fault {
  const at = editIndex(policy, edit);
  const position = (at < 0 ? itemsOf(policy, edit.list).length : at) + 1;
  const name = edit.after && "name" in edit.after ? edit.after.name : "";
  const isNamed = ["services", "subnets", "tagOwners", "autoApprovers"].includes(edit.list);
  const isSame = isNamed ? location?.name === name : location?.position === position;
  const kind = LOCATION_KINDS[edit.list];
  if (!edit.after || !isSame || location?.kind !== kind) return { field: "", text: detail };
  const field = location.field === "allow" || location.field === "deny" ? "ports" : location.field;
  return { field: field || "name", text: location.message };
}
