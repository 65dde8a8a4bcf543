import { useQuery } from "@tanstack/react-query";
import { type Keys, request } from "../../api/session";
import { USER, type User, type UserCreateRequest } from "../../api/types";
import { listRead, segment } from "../../live/list";
import { usePolling } from "../../live/live";

/** Matches USERS_MAX in core/src/user.rs. */
const USERS_MAX = 10_000;

/** An empty tenant id selects the cluster-wide users. */
const usersPath = (tenantId: string) => (tenantId ? `/tenants/${segment(tenantId)}/users` : "/users");
export const userPath = ({ tenantId, id }: User) => `${usersPath(tenantId)}/${segment(id)}`;

export const useUsers = (tenantId: string, enabled: boolean) =>
  useQuery({
    queryKey: ["users", tenantId],
    queryFn: ({ signal }) => listRead(usersPath(tenantId), {}, USER, USERS_MAX, signal),
    enabled,
    refetchInterval: usePolling(),
  });

/** A login has no event of its own. */
const DETAILS_POLL_MS = 30_000;

/** The groups and last logins of a tenant's users, by id. Only the Users page needs them. */
export const useUserDetails = (tenantId: string) =>
  useQuery({
    queryKey: ["user-details", tenantId],
    queryFn: async ({ signal }) => {
      const { items } = await listRead(usersPath(tenantId), { details: "true" }, USER, USERS_MAX, signal);
      return new Map(items.map(({ id, groups, lastLoginAt }) => [id, { groups, lastLoginAt }]));
    },
    enabled: tenantId !== "",
    refetchInterval: DETAILS_POLL_MS,
    gcTime: 0,
  });

/** Searches user names on the controller. */
export const usersFind = async (tenantId: string, text: string, most: number, signal: AbortSignal): Promise<User[]> =>
  (await listRead(usersPath(tenantId), text ? { q: text } : {}, USER, most, signal)).items;

export async function userCreate(tenantId: string, body: UserCreateRequest, keys: Keys): Promise<void> {
  await request("POST", usersPath(tenantId), { body, keys });
}

export async function userRole(user: User, role: string, reason: string): Promise<void> {
  await request("PATCH", userPath(user), { body: { role }, reason });
}

export async function userDisable(user: User, disabled: boolean, reason: string): Promise<void> {
  await request("PATCH", userPath(user), { body: { disabled }, reason });
}

export async function userTotpReset(user: User, reason: string): Promise<void> {
  await request("DELETE", `${userPath(user)}/totp`, { reason });
}

export async function userPassword(user: User, password: string): Promise<void> {
  await request("POST", `${userPath(user)}/password`, { body: { password } });
}

export async function userDelete(user: User, reason: string): Promise<void> {
  await request("DELETE", userPath(user), { reason });
}
