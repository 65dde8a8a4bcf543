/** Changes of settings: their words, and the events that affect pending changes. */
import { filled, type Wire } from "../../api/types";
import { FIELD_CHANGE, RESOURCE_CHANGE } from "../../gen/api";
import type { ChangeNote, FieldChange, ResourceChange } from "../../gen/cvlan/v1/change";
import type { Change, PendingChange } from "../../gen/cvlan/v1/history";
import { kindOf } from "../../lib/kind";
import type { Fold } from "../../live/fold";

/** The parts of the access rules. */
export const POLICY_KINDS = ["rule", "ssh_rule", "service", "subnet", "test", "tag_owners", "auto_approvers", "policy"];

/** The words that differ from a kind's title, and those of settings that have no kind of their own. */
const WORDS: Readonly<Record<string, string>> = {
  node: "machine",
  cvlan: "network",
  gateway: "gateway of",
  name: "DNS record",
  domain: "split DNS domain",
  provider: "Identity provider",
  webhook: "Webhook",
  totp: "TOTP requirement",
  ssh_rule: "SSH rule",
  tag_owners: "tag",
  auto_approvers: "automatic approval",
  servers: "servers of",
  policy: "access rules",
};

export const kindWord = (kind: string) => WORDS[kind] ?? kindOf(kind)?.title ?? kind;

type Resource = Pick<ResourceChange, "kind" | "name">;

/** The access rules as a whole have no name. */
export const resourceName = ({ kind, name }: Resource) => (kind === "policy" ? "" : name);

/** machine db, rule ssh. */
export const resourceTitle = (resource: Resource) => `${kindWord(resource.kind)} ${resourceName(resource)}`.trim();

const FIELDS: Readonly<Record<string, string>> = {
  cvlan: "network",
  nodes: "machines",
  ipv4: "IPv4",
  ipv6: "IPv6",
  ssh: "SSH account",
};

/** throughGateway becomes "through gateway". */
export const fieldWord = (field: string) =>
  FIELDS[field] ?? field.replace(/[A-Z]/g, (letter) => ` ${letter.toLowerCase()}`);

/** A rule that is enabled has no value in the field `disabled`. */
function withState(change: FieldChange, action: string): FieldChange {
  if (change.field !== "disabled") return change;
  const stateOf = (values: readonly string[]) => (values.includes("true") ? "disabled" : "enabled");
  const [before, after] = [stateOf(change.before), stateOf(change.after)];
  return {
    ...change,
    field: "state",
    before: action === "create" ? [] : [before],
    after: action === "delete" ? [] : [after],
  };
}

/** The summary of a creation or deletion leaves out the name, keys and default values. */
export const fieldsShown = ({ action, fields }: ResourceChange): FieldChange[] =>
  (action === "update"
    ? fields
    : fields.filter(({ field, before, after }) => {
        const value = [...before, ...after].join();
        const isDefault = value === "false" || (field === "status" && value === "active");
        return !["name", "key", "ipv6"].includes(field) && !isDefault;
      })
  ).map((field) => withState(field, action));

/** The verb of the button that undoes a difference. A deleted resource with a secret cannot be restored. */
export function undoOf({ kind, action }: ResourceChange): "Restore" | "Revert" | undefined {
  if (["provider", "totp", "webhook"].includes(kind)) return undefined;
  if (action !== "delete") return "Revert";
  const hasSecret = kind !== "node" && (kindOf(kind)?.grants ?? "Nothing") !== "Nothing";
  return hasSecret ? undefined : "Restore";
}

/** A pending change is rolled back instead, and a tenant's creation is undone by deleting the tenant. */
export const offersRevert = ({
  revertible,
  confirmBy,
  resources,
}: Pick<Change, "revertible" | "confirmBy" | "resources">) =>
  revertible && !confirmBy && !resources.some(({ kind, action }) => kind === "tenant" && action === "create");

/** Restores the defaults that proto3 JSON omits. */
export const resourceFilled = (wire: Wire<ResourceChange>): ResourceChange => ({
  ...filled(RESOURCE_CHANGE, wire),
  fields: (wire.fields ?? []).map((field) => filled(FIELD_CHANGE, field)),
});

const CAVEATS = [
  "address_changed",
  "restart_agent",
  "certificate_expired",
  "new_key",
  "renumbering",
  "old_address",
  "file_outdated",
  "local_overlap",
  "vrouter_outdated",
];

const UNDONE = ["revocation_undone"];

const CERTIFICATES = ["grants_certificates", "certificate_warning"];

const APPLIED = [...CAVEATS, ...UNDONE, ...CERTIFICATES];

/** `caveats` are about changes that are applied, but not exactly or not without further work. */
export const notesSplit = (notes: readonly ChangeNote[]) => ({
  leftOut: notes.filter(({ code }) => !APPLIED.includes(code)),
  undone: notes.filter(({ code }) => UNDONE.includes(code)),
  certificates: notes.filter(({ code }) => CERTIFICATES.includes(code)),
  caveats: notes.filter(({ code }) => CAVEATS.includes(code)),
});

export const changesPolicy = ({ changes }: PendingChange) => changes.some(({ kind }) => POLICY_KINDS.includes(kind));

/** Scope: [tenant id]. Events have ids and the list has names, so it is read again. */
export const pendingFold: Fold<PendingChange> = (items, { tenantId, change, policy }, { args: [own] }) =>
  tenantId === own && (policy || change?.pending || change?.confirmed || change?.rolledBack) ? undefined : items;

const DAY = /^(\d{4})-(\d\d)-(\d\d)$/;

const WEEKDAYS = ["sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday"];

/** As in `cvlanctl`, a weekday is the last such day before today. Returns -1 for other words. */
function daysAgoOf(word: string, today: Date): number {
  const weekday = WEEKDAYS.indexOf(word);
  return weekday < 0 ? ["today", "yesterday"].indexOf(word) : ((today.getDay() + 6 - weekday) % 7) + 1;
}

/** Splits a search into words and a day in local time: `today`, `yesterday`, `monday` or 2026-12-21. */
export function searchParse(text: string, now: number): { q: string; since?: number; until?: number } {
  const today = new Date(now);
  const dayOf = (word: string): Date | undefined => {
    const daysAgo = daysAgoOf(word.toLowerCase(), today);
    if (daysAgo >= 0) return new Date(today.getFullYear(), today.getMonth(), today.getDate() - daysAgo);
    const [, year, month, day] = DAY.exec(word)?.map(Number) ?? [];
    const date = new Date(year ?? Number.NaN, (month ?? 0) - 1, day);
    return date.getDate() === day && date.getMonth() + 1 === month && date.getTime() <= now ? date : undefined;
  };
  const words = text.split(/\s+/).filter(Boolean);
  const at = words.findIndex(dayOf);
  const start = dayOf(words[at] ?? "");
  if (!start) return { q: words.join(" ") };
  const end = new Date(start.getFullYear(), start.getMonth(), start.getDate() + 1).getTime();
  // The controller's `since` is exclusive, and it rejects an `until` in the future.
  return { q: words.toSpliced(at, 1).join(" "), since: start.getTime() - 1, ...(end <= now && { until: end - 1 }) };
}
