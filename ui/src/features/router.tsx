/** Selects the page for a route, and sets the tab's title. */

import { useEffect } from "react";
import { isPast } from "../api/past";
import type { Cvlan, Tenant, User } from "../api/types";
import { Empty, Skeleton } from "../kit/panel";
import { ProblemBox } from "../kit/problem";
import {
  ROUTE_ACCESS,
  ROUTE_ANY,
  ROUTE_API_KEYS,
  ROUTE_CLUSTER,
  ROUTE_DNS,
  ROUTE_EVENTS,
  ROUTE_NETWORKS,
  ROUTE_ROLLOUTS,
  ROUTE_USERS,
  ROUTE_VROUTERS,
  ROUTE_WEBHOOKS,
  type Route,
  routeGo,
  routeHref,
} from "../lib/route";
import { AccessView } from "./access/view";
import { ApiKeysView } from "./api-key/view";
import { useCvlans } from "./cvlan/api";
import { DnsView } from "./dns/view";
import { EventsView } from "./log/view";
import { MachinesView } from "./machines/view";
import { ClusterView } from "./member/view";
import { NetworkView } from "./network/view";
import { NodeById, NodeView } from "./node/view";
import { RolloutsView } from "./rollout/list";
import { RolloutView } from "./rollout/view";
import { useTenants } from "./tenant/api";
import { FirstSteps } from "./tenant/first";
import { landingHref, lastTenant } from "./tenant/landing";
import { SectionsView } from "./tenant/view";
import { NoPast } from "./time/unavailable";
import { UsersView } from "./user/view";
import { VRoutersView } from "./vrouter/view";
import { WebhooksView } from "./webhook/view";

const TITLES: Readonly<Record<string, string>> = {
  [ROUTE_CLUSTER]: "Controllers",
  [ROUTE_VROUTERS]: "Vrouters",
  [ROUTE_NETWORKS]: "Networks",
  [ROUTE_DNS]: "DNS",
  [ROUTE_WEBHOOKS]: "Webhooks",
  [ROUTE_ACCESS]: "Access rules",
  [ROUTE_ROLLOUTS]: "Rollouts",
  [ROUTE_USERS]: "Users",
  [ROUTE_API_KEYS]: "API keys",
  [ROUTE_EVENTS]: "Events",
};

/** web · office · acme · CVLAN: the most specific part comes first. */
export function titleOf({ tenant, cvlan, node }: Route): string {
  const parts = [node, TITLES[cvlan] ?? cvlan, TITLES[tenant] ?? tenant].filter((part) => part && part !== ROUTE_ANY);
  return [...(tenant && !cvlan && !TITLES[tenant] ? ["Machines"] : []), ...parts, "CVLAN"].join(" · ");
}

interface RouterProps {
  user: User;
  route: Route;
}

export function Router({ user, route }: RouterProps) {
  const tenants = useTenants();
  const redirect = landingHref(user, tenants.data?.items ?? [], route, lastTenant());
  const title = titleOf(route);
  useEffect(() => {
    document.title = title;
  }, [title]);
  useEffect(() => {
    if (redirect) routeGo(redirect, true);
  }, [redirect]);
  if (redirect) return <Skeleton />;
  if (route.tenant === ROUTE_CLUSTER) return isPast() ? <NoPast /> : <ClusterView user={user} />;
  if (route.tenant === ROUTE_VROUTERS) return <VRoutersView user={user} />;
  if (route.tenant === ROUTE_USERS) return <UsersView user={user} />;
  if (route.tenant === ROUTE_API_KEYS) return <ApiKeysView user={user} />;
  if (route.tenant === ROUTE_EVENTS) return <EventsView user={user} route={route} />;
  if (tenants.isPending) return <Skeleton />;
  if (!tenants.data) return <Failed error={tenants.error} onRetry={() => void tenants.refetch()} />;
  if (!route.tenant) return <FirstSteps user={user} />;
  const tenant = tenants.data.items.find(({ slug }) => slug === route.tenant);
  if (!tenant) return <Gone what={`tenant ${route.tenant}`} href={routeHref()} />;
  // The key resets filters and selections when the tenant changes.
  return <TenantRouter key={tenant.id} {...{ user, tenant, route }} />;
}

function TenantRouter({ user, tenant, route }: RouterProps & { tenant: Tenant }) {
  const cvlans = useCvlans(tenant.id);
  switch (route.cvlan) {
    case "":
      return <MachinesView {...{ user, tenant, route }} />;
    case ROUTE_NETWORKS:
      return <SectionsView {...{ user, tenant }} />;
    case ROUTE_WEBHOOKS:
      return <WebhooksView {...{ user, tenant }} />;
    case ROUTE_DNS:
      return <DnsView {...{ user, tenant, route }} />;
    case ROUTE_ACCESS:
      return <AccessView {...{ user, tenant, route }} />;
    case ROUTE_ROLLOUTS:
      return route.node ? (
        <RolloutView key={route.node} {...{ user, tenant }} id={route.node} />
      ) : (
        <RolloutsView tenant={tenant} />
      );
    case ROUTE_USERS:
      return <UsersView {...{ user, tenant }} />;
    case ROUTE_API_KEYS:
      return <ApiKeysView {...{ user, tenant }} />;
    case ROUTE_EVENTS:
      return <EventsView {...{ user, tenant, route }} />;
    case ROUTE_ANY:
      return <NodeById tenant={tenant} id={route.node} />;
  }
  if (cvlans.isPending) return <Skeleton />;
  if (!cvlans.data) return <Failed error={cvlans.error} onRetry={() => void cvlans.refetch()} />;
  const cvlan = cvlans.data.items.find(({ name }) => name === route.cvlan);
  if (!cvlan) {
    return <Gone what={`network ${route.cvlan} in ${tenant.slug}`} href={routeHref(tenant.slug, ROUTE_NETWORKS)} />;
  }
  return <InNetwork {...{ user, tenant, cvlan, route }} />;
}

function InNetwork({ route, ...props }: RouterProps & { tenant: Tenant; cvlan: Cvlan }) {
  if (!route.node) return <NetworkView {...props} />;
  return <NodeView key={route.node} {...props} name={route.node} />;
}

function Failed({ error, onRetry }: { error: unknown; onRetry: () => void }) {
  return (
    <div className="p-4">
      <ProblemBox error={error} onRetry={onRetry} />
    </div>
  );
}

/** The URL refers to a resource that does not exist. */
export function Gone({ what, href }: { what: string; href: string }) {
  return (
    <Empty alone title={isPast() ? `There was no ${what} at this time` : `There is no ${what}`}>
      <p className="text-muted">
        {isPast()
          ? "It may have been created later, or it had another name."
          : "It may have been deleted or renamed. The Events page shows when and by whom."}
      </p>
      <a href={href} className="font-medium text-accent hover:underline touch:py-2.5">
        Back
      </a>
    </Empty>
  );
}
