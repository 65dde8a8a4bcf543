/** Users: how events change the list and what the page offers to each role. */
import { USER, type User } from "../../api/types";
import { type Fold, itemAdd, itemChange, itemRemove, stamp } from "../../live/fold";

/** Scope: [tenant id]; "" stands for the users of the whole cluster. */
export const userFold: Fold<User> = (items, event, { args: [tenantId = ""] }) => {
  if ((event.tenantId ?? "") !== tenantId) return items;
  const { created, passwordChanged, roleChanged, deleted } = event.user ?? {};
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

/** The cluster keeps a superadmin: the last one can neither be deleted nor get another role. */
export const isLastSuperadmin = (user: User, globals: readonly User[]) =>
  user.role === "superadmin" && globals.every(({ id, role }) => id === user.id || role !== "superadmin");

/** The roles, and what each may do. */
const TENANT_ROLES = [
  ["tenantadmin", "Full access to this tenant, including its users."],
  ["member", "Manages networks, machines and tokens."],
  ["readonly", "Read-only access to networks, machines and tokens."],
  ["auditor", "Read-only access to this tenant, including users and events."],
] as const;
const GLOBAL_ROLES = [
  ["superadmin", "Full access to all tenants and the cluster."],
  ["auditor", "Read-only access to all tenants and the cluster, including events."],
] as const;

/** The roles that a user may have there; "" is the whole cluster. */
export const rolesOf = (tenantId: string): readonly (readonly [string, string])[] =>
  tenantId ? TENANT_ROLES : GLOBAL_ROLES;

const WRITERS = ["superadmin", "tenantadmin", "member"];
const PEOPLE_WRITERS = ["superadmin", "tenantadmin"];
const PEOPLE_READERS = [...PEOPLE_WRITERS, "auditor"];

/** What the page offers. The controller decides what is allowed; the page only leaves out buttons that would be refused. */
export const mayManageTenants = (user: User) => user.role === "superadmin";
export const mayManageCluster = (user: User) => user.tenantId === "" && user.role === "superadmin";
export const mayReadCluster = (user: User) => user.tenantId === "" && ["superadmin", "auditor"].includes(user.role);
export const mayManageNetworks = (user: User) => WRITERS.includes(user.role);

/** A global user's reach is everywhere; "" is the whole cluster. */
const reaches = (user: User, tenantId: string) => user.tenantId === "" || user.tenantId === tenantId;
export const mayReadPeople = (user: User, tenantId: string) =>
  reaches(user, tenantId) && PEOPLE_READERS.includes(user.role);
/** The log, which only roles that may see people may read. */
export const mayReadLog = (user: User) => PEOPLE_READERS.includes(user.role);
export const mayManagePeople = (user: User, tenantId: string) =>
  reaches(user, tenantId) && PEOPLE_WRITERS.includes(user.role);
