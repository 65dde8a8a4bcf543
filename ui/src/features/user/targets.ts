/** The open tenant's users, for the Ctrl+K dialog. */
import type { Tenant, User } from "../../api/types";
import { userTitle } from "../../kit/person";
import { ROUTE_USERS, routeHref } from "../../lib/route";
import type { Target } from "../find";
import { useUsers } from "./api";
import { mayReadUsers } from "./model";

export function useUserTargets(me: User, tenant: Tenant | undefined): Target[] {
  const { data } = useUsers(tenant?.id ?? "", tenant !== undefined && mayReadUsers(me, tenant.id));
  if (!tenant || !data) return [];

  return data.items.map(({ name, displayName, role, identity, disabled }) => ({
    kind: "user",
    name: userTitle({ name, displayName }),
    more: [displayName && name, identity?.externalName, role, disabled && "disabled", tenant.slug]
      .filter(Boolean)
      .join(" · "),
    href: routeHref(tenant.slug, ROUTE_USERS, name),
  }));
}
