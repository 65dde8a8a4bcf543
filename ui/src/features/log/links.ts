import type { LogEvent } from "../../api/types";
import {
  ROUTE_ACCESS,
  ROUTE_ANY,
  ROUTE_CLUSTER,
  ROUTE_DNS,
  ROUTE_NETWORKS,
  ROUTE_USERS,
  ROUTE_VROUTERS,
  ROUTE_WEBHOOKS,
  routeHref,
} from "../../lib/route";
import { nameOf, nounOf } from "../../live/directory";

/** Returns undefined if the resource has no page. A deleted resource has none, but DNS names share one. */
export function thingHref(
  { id, kind }: { id: string; kind?: string },
  { tenantId = "" }: Pick<LogEvent, "tenantId">,
): string | undefined {
  const noun = nounOf(id);
  if (noun === "tenant") return routeHref(nameOf(id));
  if (noun === "member") return routeHref(ROUTE_CLUSTER);
  if (noun === "vrouter") return routeHref(ROUTE_VROUTERS);
  const tenant = nounOf(tenantId) && nameOf(tenantId);
  if (noun === "user") return tenant ? routeHref(tenant, ROUTE_USERS) : routeHref(ROUTE_USERS);
  if (!tenant) return undefined;
  if (kind === "webhook") return routeHref(tenant, ROUTE_WEBHOOKS);
  if (kind === "name" || kind === "domain") return routeHref(tenant, ROUTE_DNS);
  if (noun === "node") return routeHref(tenant, ROUTE_ANY, id);
  if (noun === "cvlan") return routeHref(tenant, nameOf(id));
  if (noun === "group") return routeHref(tenant, ROUTE_ACCESS, "", { show: "groups" });
  return noun === "token" ? routeHref(tenant, ROUTE_NETWORKS) : undefined;
}
