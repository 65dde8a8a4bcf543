import type { User } from "../../api/types";
import * as api from "../../gen/api";
import { USERS_MAX } from "../../gen/constants";
import { listRead } from "../../live/list";
import { useList, useRefresh } from "../../live/queries";

/** An empty tenant id selects the cluster-wide users. */
export const useUsers = (tenant: string, enabled: boolean) =>
  useList(["users", tenant], api.userList, { tenant }, { max: USERS_MAX, enabled });

/** A login has no event of its own. */
const DETAILS_POLL_MS = 30_000;

/** The groups and last logins of a tenant's users, or of those who match the search text `q`. */
export const useUserDetails = (tenant: string, q = "") =>
  useList(
    ["user-details", tenant, q],
    api.userList,
    { tenant, details: true, q: q || undefined },
    { max: USERS_MAX, enabled: tenant !== "", refetchInterval: DETAILS_POLL_MS, gcTime: 0 },
  );

/** The help desk has no event stream, and would see its own change only after the next poll. */
export const useUserRefresh = ({ tenantId }: User) => useRefresh(["users", tenantId]);

export const userParams = ({ tenantId, id }: User) => ({ tenant: tenantId, user: id });

/** Searches user names on the controller. */
export const usersFind = async (tenant: string, q: string, most: number, signal: AbortSignal): Promise<User[]> =>
  (await listRead(api.userList, { tenant, q }, most, signal)).items;
