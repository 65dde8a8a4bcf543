import type { FlowReplay } from "../../gen/cvlan/v1/flow";
import type {
  PolicyDifference,
  PolicyMachines,
  PolicyRule,
  PolicySshDifference,
  PolicySshPreview,
  PolicySshRule,
  PolicyTest,
} from "../../gen/cvlan/v1/policy";
import { count, plural, timeFull } from "../../lib/format";
import { ROUTE_ACCESS, ROUTE_ANY, routeHref } from "../../lib/route";
import type { Item } from "./edit";
import { isExternal, whoHref } from "./external";

/** One condition of a selector: `tag:db` is the kind "tag" and the name "db". */
export interface Term {
  kind: string;
  name: string;
}

const PLAIN: Readonly<Record<string, string>> = {
  any: "all machines",
  "same-cvlan": "machines of the same network",
  "same-user": "machines of the same user",
  "is:personal": "personal machines",
  internet: "the internet",
};

/** Labels of selector kinds. Machines and prefixes need none. */
const KINDS: Readonly<Record<string, string>> = { cvlan: "network", node: "" };

const split = (text: string): [string, string] => {
  const [, kind = "", name = text] = /^(group|tag|cvlan|node|user|subnet):(.*)$/.exec(text) ?? [];
  return [kind, name];
};

export const termOf = (text: string): Term => {
  const [kind, name] = split(text);
  return kind ? { kind: KINDS[kind] ?? kind, name } : { kind: "", name: PLAIN[text] ?? text };
};

/** A machine must meet all conditions of a selector. */
export const conditions = (selector: string): string[] => selector.split("+").map((text) => text.trim());

/** As a destination, `any` also matches every subnet and the internet, which "all machines" would hide. */
export const ANY_DESTINATION = "any destination";

/** A condition in a sentence, after the words that link it to the previous one. */
export interface Clause extends Term {
  condition: string;
  link: string;
}

/** The links of each kind of condition, in the order of a sentence. The second is for a repetition: "and" could read as a union. */
const LINKS: readonly (readonly [RegExp, string, string])[] = [
  [/^(user:|same-user$)/, "of", "that also belong to"],
  [/^group:/, "of", "that are also in"],
  [/^tag:/, "with", "that also have"],
  [/^(cvlan:|same-cvlan$)/, "in", "that are also in"],
  [/^(node:|is:)/, "among", "among"],
  [/^/, "within", "that are also within"],
];
/** The conditions that can be the noun of an intersection, by preference. */
const NOUNS = [/^internet$/, /^subnet:/, /^node:/, /^is:personal$/];

const rankOf = (condition: string) => LINKS.findIndex(([pattern]) => pattern.test(condition));

/** An intersection is a noun that each further condition narrows: personal machines of group ops. */
export function clausesOf(selector: string): Clause[] {
  const all = [...new Set(conditions(selector))].filter((condition) => condition !== "any");
  const noun =
    all.length <= 1 ? (all[0] ?? "any") : NOUNS.flatMap((pattern) => all.filter((it) => pattern.test(it)))[0];
  const clauses = noun === undefined ? [] : [{ ...termOf(noun), condition: noun, link: "" }];

  let previous = "";
  for (const condition of all.filter((it) => it !== noun).sort((a, b) => rankOf(a) - rankOf(b))) {
    const [, first = "", repeated = ""] = LINKS[rankOf(condition)] ?? [];
    const link = `${clauses.length === 0 ? "machines" : ""} ${first === previous ? repeated : first} `;
    const { kind, name } = termOf(condition);
    clauses.push({ kind, name: name.replace("machines of ", ""), condition, link });
    previous = first;
  }
  return clauses;
}

export const wordsOf = (selector: string): string =>
  clausesOf(selector)
    .map(({ link, kind, name }) => `${link}${kind && `${kind} `}${name}`)
    .join("");

/** The text before a list's selector. A comma ends an intersection, which the next selector would seem to continue. */
export function separatorBefore(selectors: readonly string[], at: number): string {
  if (at === 0) return "";
  if (at < selectors.length - 1) return ", ";
  return selectors[at - 1]?.includes("+") ? ", or " : " or ";
}

const union = (selectors: readonly string[], words = wordsOf): string =>
  selectors.map((selector, at) => separatorBefore(selectors, at) + words(selector)).join("");

/** a, b or c. */
export const either = (items: readonly string[], word = "or"): string =>
  items.length > 1 ? `${items.slice(0, -1).join(", ")} ${word} ${items.at(-1)}` : (items[0] ?? "");

/** Links to the machines that meet a condition; undefined if no page lists them. */
export function termHref(tenant: string, text: string): string | undefined {
  if (isExternal(text)) return whoHref(tenant, text);
  const [kind, name] = split(text);
  if (kind === "tag") return routeHref(tenant, "", "", { q: `tag ${name}` });
  if (kind === "user") return routeHref(tenant, "", "", { q: `owner ${name}` });
  if (kind === "cvlan") return routeHref(tenant, name);
  if (kind === "node") {
    // web.lab is the machine web of the network lab.
    const [machine = "", network = ROUTE_ANY] = name.split(".");
    return routeHref(tenant, network, machine);
  }
  if (kind === "group") return routeHref(tenant, ROUTE_ACCESS, "", { show: "groups" });
  return text === "any" ? routeHref(tenant) : undefined;
}

export const portsOf = ({ allow, deny }: PolicyRule): string[] => (allow.length > 0 ? allow : deny);
export const isDeny = ({ deny }: PolicyRule): boolean => deny.length > 0;
export const verbOf = (rule: PolicyRule): string => (isDeny(rule) ? "may not reach" : "may reach");

/** " on tcp/80 or tcp/443"; nothing for all ports. */
export const onPorts = (ports: readonly string[]): string => (ports.includes("all") ? "" : ` on ${either(ports)}`);

const destinationOf = (selector: string): string => (selector === "any" ? ANY_DESTINATION : wordsOf(selector));

const end = (selectors: readonly string[], except: readonly string[], words = wordsOf): string =>
  union(selectors, words) + (except.length > 0 ? ` (except ${union(except)})` : "");

/** Tag app may reach tag db on tcp/5432. */
export const ruleText = (rule: PolicyRule): string =>
  `${end(rule.from, rule.except)} ${verbOf(rule)} ${end(rule.to, rule.toExcept, destinationOf)}${onPorts(portsOf(rule))}`;

export const NON_ROOT = "non-root";
export const OWN_NAME = "own-name";

const ACCOUNT_WORDS = new Map([
  [NON_ROOT, "any non-root account (on machines, no system account)"],
  [OWN_NAME, "the user name of the source's owner"],
]);

/** as deploy or root, after a login within 12h. */
export function accountsText({ as, check }: PolicySshRule): string {
  const accounts = as.map((account) => ACCOUNT_WORDS.get(account) ?? account);
  return `as ${either(accounts)}${check ? `, after a login within ${check}` : ""}`;
}

const sshRuleText = (rule: PolicySshRule): string =>
  `${end(rule.from, rule.except)} may log in to ${end(rule.to, rule.toExcept)} ${accountsText(rule)}`;

export function testVerb({ ssh, expect }: PolicyTest): string {
  if (!ssh) return expect === "deny" ? "must not reach" : "must reach";
  if (expect === "check") return "must need a check to log in to";
  return expect === "deny" ? "must not log in to" : "must be able to log in to";
}

/** The words after a test's destination. */
export const testScope = ({ ssh, ports }: PolicyTest): string => (ssh ? ` as ${ssh}` : onPorts(ports));

export const testText = (test: PolicyTest): string =>
  `${end(test.from, [])} ${testVerb(test)} ${end(test.to, [], test.ssh ? wordsOf : destinationOf)}${testScope(test)}`;

/** Maximum number of names or prefixes in a sentence. */
const LISTED_MAX = 8;

/** a, b and c; of a longer list the first items, and the number of the others. */
function listed(items: readonly string[], total = items.length): string {
  const first = items.slice(0, LISTED_MAX);
  return either(total > first.length ? [...first, `${count(total - first.length)} more`] : first, "and");
}

export const prefixesText = (prefixes: readonly string[]): string => listed(prefixes);

export const ownersText = (owners: readonly string[]): string =>
  either(
    owners.map((owner) => (owner === "any" ? "all users" : wordsOf(owner))),
    "and",
  ) || "administrators only";

export function itemText(item: Item): string {
  if ("expect" in item) return testText(item);
  if ("owners" in item) return `tag ${item.name} may be used by ${ownersText(item.owners)}`;
  if ("approvers" in item) return `${item.name} advertised by ${item.approvers.join(", ")}`;
  if ("from" in item) {
    const text = "as" in item ? sshRuleText(item) : ruleText(item);
    const details = [
      item.until && `until ${timeFull(item.until)}`,
      item.disabled && "disabled",
      item.description && `“${item.description}”`,
    ];
    return [text, ...details].filter(Boolean).join(", ");
  }
  return `${item.name} is ${either("ports" in item ? item.ports : item.prefixes, "and")}`;
}

export const failingText = (failing: number): string =>
  `${plural(failing, "access test")} ${failing === 1 ? "fails" : "fail"}`;

export const routersNamedText = (rules: readonly string[]): string =>
  rules.length === 1
    ? `Rule ${rules[0]} names a router, so it also allows access to its subnets.`
    : `Rules ${listed(rules)} name routers, so they also allow access to their subnets.`;

/** Formats the controller's port list: on all ports but tcp/22. */
export function openText(open: string): string {
  if (open === "nothing") return "on no port";
  return `on ${open.replace(/^all\b/, "all ports")}`;
}

/** Lists a few machines by name. Summarizes many by their number and common selectors. */
export function machinesText({ count: total, names, selectors, external }: PolicyMachines): string {
  if (external) return listed(names.map(wordsOf), total);
  if (total <= names.length) return either(names, "and");
  const common = selectors.map(wordsOf).join(", ");
  return `${plural(total, "machine")}${common && ` of ${common}`}`;
}

/** ci-1 and ci-2 lose access to db on tcp/5432. */
export function differenceText(difference: PolicyDifference | PolicySshDifference, loses: boolean): string {
  const { from, to } = difference;
  if (!from || !to) return "";
  const start = `${machinesText(from)} ${loses ? "lose" : "gain"}${from.count === 1 ? "s" : ""}`;
  if ("accounts" in difference) return `${start} SSH access to ${machinesText(to)} as ${difference.accounts}`;
  return `${start} access to ${machinesText(to)} ${openText(difference.ports)}`;
}

export const sshPreviewText = ({ pairsLosing, pairsGaining }: PolicySshPreview): string =>
  previewText(Number(pairsLosing), Number(pairsGaining), false, "SSH access");

/** What a change does, in a sentence. The numbers count pairs; with `hasExternal` an end may be an address range. */
export function previewText(losing: number, gaining: number, hasExternal = false, access = "access"): string {
  const pairs = (value: number, verb: string) =>
    `${plural(value, "pair")} of ${hasExternal ? "endpoints" : "machines"} ${value === 1 ? `${verb}s` : verb}`;
  // The controller counts address ranges only in a policy that names some.
  if (losing === 0 && gaining === 0 && hasExternal) return "access to or from external addresses changes.";
  if (losing === 0 && gaining === 0) return "no machine gains or loses access.";
  if (losing === 0) return `${pairs(gaining, "gain")} ${access}.`;
  if (gaining === 0) return `${pairs(losing, "lose")} ${access}.`;
  return `${pairs(losing, "lose")} ${access}, and ${count(gaining)} ${gaining === 1 ? "gains" : "gain"} it.`;
}

export function replayText({ conversations, blockedCount, unblockedCount }: FlowReplay): string {
  if (conversations === 0) return "No conversations were recorded, so the effect on real traffic is unknown.";

  const opened = unblockedCount > 0 ? `, and allow ${count(unblockedCount)} that the rules denied` : "";
  return `Of ${plural(conversations, "conversation")}, this would block ${blockedCount > 0 ? count(blockedCount) : "none"}${opened}.`;
}
