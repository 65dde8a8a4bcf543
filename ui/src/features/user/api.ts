import { useQuery } from "@tanstack/react-query";
import type { User } from "../../api/types";
import * as api from "../../gen/api";
import { USERS_MAX } from "../../gen/constants";
import { listRead } from "../../live/list";
import { useList } from "../../live/queries";

/** An empty tenant id selects the cluster-wide users. */
export const useUsers = (tenant: string, enabled: boolean) =>
  useList(["users", tenant], api.userList, { tenant }, { max: USERS_MAX, enabled });

/** A login has no event of its own. */
const DETAILS_POLL_MS = 30_000;

/** The groups and last logins of a tenant's users, by id. Only the Users page needs them. */
export const useUserDetails = (tenantId: string) =>
  useQuery({
    queryKey: ["user-details", tenantId],
    queryFn: async ({ signal }) => {
      const { items } = await listRead(api.userList, { tenant: tenantId, details: true }, USERS_MAX, signal);
      return new Map(items.map(({ id, groups, lastLoginAt }) => [id, { groups, lastLoginAt }]));
    },
    enabled: tenantId !== "",
    refetchInterval: DETAILS_POLL_MS,
    gcTime: 0,
  });

/** Searches user names on the controller. */
export const usersFind = async (tenant: string, q: string, most: number, signal: AbortSignal): Promise<User[]> =>
  (await listRead(api.userList, { tenant, q }, most, signal)).items;
