/** Users: how events change the list and what the page offers to each role. */
import { isPast } from "../../api/past";
import type { User } from "../../api/types";
import { USER } from "../../gen/api";
import { words } from "../../lib/format";
import { type Fold, itemAdd, itemChange, itemRemove, stamp } from "../../live/fold";

/** Scope: [tenant id], which is empty for cluster-wide users. */
export const userFold: Fold<User> = (items, event, { args: [tenantId = ""] }) => {
  if ((event.tenantId ?? "") !== tenantId) return items;
  const { created, passwordChanged, roleChanged, deleted, linked, disabled, enabled } = event.user ?? {};
  // The list has the name of a user's provider, and events only its id.
  if (created?.identity || linked || event.user?.provisioned) return undefined;
  // The user's other revocations decide whether these events change the revision.
  const repeatsRole = items.some(({ id, role }) => id === roleChanged?.userId && role === roleChanged.role);
  if (repeatsRole || event.user?.revocationLifted) return undefined;
  const access = disabled ?? enabled;
  if (access) {
    return itemChange(items, access.userId, (item) => ({ ...item, disabled: Boolean(disabled), ...stamp(event) }));
  }
  const factor = event.totp?.enabled ?? event.totp?.disabled;
  if (factor) return itemChange(items, factor.userId, (item) => ({ ...item, totp: Boolean(event.totp?.enabled) }));
  if (created) {
    const { userId: id, name, role } = created;
    return itemAdd(items, { ...USER, id, tenantId, name, role, createdAt: event.time, ...stamp(event) });
  }
  if (passwordChanged) return itemChange(items, passwordChanged.userId, (item) => ({ ...item, ...stamp(event) }));
  if (roleChanged) {
    const { userId, role } = roleChanged;
    return itemChange(items, userId, (item) => ({ ...item, role, ...stamp(event) }));
  }
  return deleted ? itemRemove(items, deleted.userId) : items;
};

/** Scope: [tenant id], which is empty for cluster-wide users. */
export const totpRequirementFold: Fold<unknown> = (items, { tenantId = "", totp }, { args: [scope] }) =>
  tenantId === scope && totp?.requirementChanged ? undefined : items;

const isLocalSuperadmin = ({ role, identity, disabled }: User) => role === "superadmin" && !identity && !disabled;

/** The cluster keeps an enabled superadmin with a password: the last one cannot be deleted, disabled or demoted. */
export const isLastSuperadmin = (user: User, globals: readonly User[]) =>
  isLocalSuperadmin(user) && globals.every((other) => other.id === user.id || !isLocalSuperadmin(other));

/** A user matches by name, role, provider, group, or the words `local`, `disabled` and `totp`. */
export function userMatches(
  { name, role, provider = "local", identity, disabled, totp, groups = [] }: User,
  text: string,
): boolean {
  const facts = [name, role, provider, identity?.externalName, ...groups, disabled && "disabled", totp && "totp"];
  const all = facts.filter(Boolean).join(" ").toLowerCase();
  return words(text.toLowerCase()).every((word) => all.includes(word));
}

const TENANT_ROLES = [
  ["tenantadmin", "Full access to this tenant, including its users."],
  ["member", "Manages networks, machines and tokens."],
  ["readonly", "Read-only access to networks, machines and tokens."],
  ["auditor", "Read-only access to this tenant, including users and events."],
  ["basic", "Adds and manages only their own machines."],
] as const;
const GLOBAL_ROLES = [
  ["superadmin", "Full access to all tenants and the cluster."],
  ["auditor", "Read-only access to all tenants and the cluster, including events."],
] as const;

/** An empty tenant id selects the cluster-wide roles. */
export const rolesOf = (tenantId: string): readonly (readonly [string, string])[] =>
  tenantId ? TENANT_ROLES : GLOBAL_ROLES;

const WRITERS = ["superadmin", "tenantadmin", "member"];
const USER_WRITERS = ["superadmin", "tenantadmin"];
const USER_READERS = [...USER_WRITERS, "auditor"];

/** The controller enforces permissions. These checks only hide actions that it would reject. The past is read-only. */
export const mayManageTenants = (user: User) => !isPast() && user.role === "superadmin";
export const mayManageCluster = (user: User) => user.tenantId === "" && mayManageTenants(user);
export const mayReadCluster = (user: User) => user.tenantId === "" && ["superadmin", "auditor"].includes(user.role);
export const mayManageNetworks = (user: User) => !isPast() && WRITERS.includes(user.role);
/** Split DNS, and records outside a network's zone, affect names on the internet. */
export const mayRedirectDns = (user: User) => !isPast() && USER_WRITERS.includes(user.role);
export const mayGrantSsh = (user: User) => !isPast() && USER_WRITERS.includes(user.role);
/** Reverts and confirmations change the present, also from a page of the past. */
export const mayRevert = (user: User) => WRITERS.includes(user.role);

/** A cluster-wide user has access to every tenant. An empty `tenantId` means the cluster. */
const reaches = (user: User, tenantId: string) => user.tenantId === "" || user.tenantId === tenantId;
export const mayReadUsers = (user: User, tenantId: string) =>
  reaches(user, tenantId) && USER_READERS.includes(user.role);
/** Requires the same roles as viewing users. */
export const mayReadLog = (user: User) => USER_READERS.includes(user.role);
export const mayReadFlows = mayReadLog;
export const maySwitchFlowLogs = (user: User) => mayManageNetworks(user) && mayReadFlows(user);
export const mayManageUsers = (user: User, tenantId: string) =>
  !isPast() && reaches(user, tenantId) && USER_WRITERS.includes(user.role);
