import { useLayoutEffect } from "react";
import type { Tenant, User } from "../../api/types";
import { displayNames, NO_NAMES } from "../../kit/person";
import { useUsers } from "./api";
import { mayReadUsers } from "./model";

const mapOf = (users: readonly User[], key: "id" | "name") =>
  new Map(users.flatMap((user) => (user.displayName ? [[user[key], user.displayName] as const] : [])));

/** Gives all pages and dialogs the display names of the open tenant's users, and of the cluster-wide users. */
export function useDisplayNamesShared(me: User, tenant: Tenant | undefined): void {
  const own = useUsers(tenant?.id ?? "", tenant !== undefined && mayReadUsers(me, tenant.id)).data?.items;
  const global = useUsers("", mayReadUsers(me, "")).data?.items;
  useLayoutEffect(() => {
    displayNames.set({ byId: mapOf([...(own ?? []), ...(global ?? [])], "id"), byLogin: mapOf(own ?? [], "name") });
    return () => displayNames.set(NO_NAMES);
  }, [own, global]);
}
