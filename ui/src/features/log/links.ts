import type { LogEvent } from "../../api/types";
import type { KeyKind } from "../../gen/kinds";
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

/** `tenant` is a slug, or empty for an event of the cluster or of a deleted tenant. */
type Link = (tenant: string, id: string) => string | undefined;

const inTenant =
  (link: Link): Link =>
  (tenant, id) =>
    tenant ? link(tenant, id) : undefined;

const LINKS: Record<KeyKind, Link | undefined> = {
  tenant: (_, id) => routeHref(nameOf(id)),
  member: () => routeHref(ROUTE_CLUSTER),
  relay: () => routeHref(ROUTE_CLUSTER),
  vrouter: () => routeHref(ROUTE_VROUTERS),
  user: (tenant) => (tenant ? routeHref(tenant, ROUTE_USERS) : routeHref(ROUTE_USERS)),
  cvlan: inTenant((tenant, id) => routeHref(tenant, nameOf(id))),
  node: inTenant((tenant, id) => routeHref(tenant, ROUTE_ANY, id)),
  token: inTenant((tenant) => routeHref(tenant, ROUTE_NETWORKS)),
  group: inTenant((tenant) => routeHref(tenant, ROUTE_ACCESS, "", { show: "groups" })),
  name: inTenant((tenant) => routeHref(tenant, ROUTE_DNS)),
  webhook: inTenant((tenant) => routeHref(tenant, ROUTE_WEBHOOKS)),
  gateway: undefined,
  route: undefined,
  site: undefined,
  api_key: undefined,
  provider: undefined,
  policy: undefined,
  rollout: undefined,
};

/** The directory does not track these, so they keep their link after a deletion. */
const UNTRACKED: Readonly<Record<string, KeyKind>> = {
  name: "name",
  domain: "name",
  webhook: "webhook",
  relay: "relay",
};

/** Returns undefined if the resource has no page. A deleted resource has none, but DNS names share one. */
export function thingHref(
  { id, kind = "" }: { id: string; kind?: string },
  { tenantId = "" }: Pick<LogEvent, "tenantId">,
): string | undefined {
  const noun = nounOf(id) ?? UNTRACKED[kind];
  return noun && LINKS[noun]?.(nounOf(tenantId) ? nameOf(tenantId) : "", id);
}
