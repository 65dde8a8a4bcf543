/** Selects the page for a route, and sets the tab's title. */

import { useEffect } from "react";
import { isPast } from "../api/past";
import type { Cvlan, Tenant, User } from "../api/types";
import { Empty, Skeleton } from "../kit/panel";
import { ProblemBox } from "../kit/problem";
import { ROUTE_ANY, ROUTE_NETWORKS, type Route, routeHref, useRedirect } from "../lib/route";
import { useCvlans } from "./cvlan/model";
import { NetworkView } from "./network/view";
import { NodeById, NodeView } from "./node/view";
import type { Page } from "./noun";
import { PAGES, pageNamed } from "./registry";
import { FirstSteps } from "./tenant/first";
import { landingHref, lastTenant } from "./tenant/landing";
import { useTenants } from "./tenant/model";

function pageAt(segment: string): Page | undefined {
  const name = pageNamed(segment);
  return name && PAGES[name];
}

/** web · office · acme · CVLAN: the most specific part comes first. */
export function titleOf({ tenant, cvlan, node }: Route): string {
  const parts = [node, pageAt(cvlan)?.title ?? cvlan, pageAt(tenant)?.title ?? tenant].filter(
    (part) => part && part !== ROUTE_ANY,
  );
  return [...(tenant && !cvlan && !pageAt(tenant) ? [PAGES.machines.title] : []), ...parts, "CVLAN"].join(" · ");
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
  useRedirect(route, redirect);
  if (redirect) return <Skeleton />;
  const page = pageAt(route.tenant);
  if (page && page.scope !== "tenant") return <page.View {...{ user, route }} />;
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
  const page = route.cvlan ? pageAt(route.cvlan) : PAGES.machines;
  if (page && page.scope !== "cluster") return <page.View {...{ user, tenant, route }} />;
  if (route.cvlan === ROUTE_ANY) return <NodeById tenant={tenant} route={route} />;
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
