import type { Tenant, User } from "../../api/types";
import { ROUTE_CLUSTER, ROUTE_VROUTERS, type Route, routeHref } from "../../lib/route";

/**
 * Redirects to the user's own tenant, or to the last visited one. Returns undefined if the URL is valid. After a login,
 * the URL may be left over from another user.
 */
export function landingHref(user: User, tenants: readonly Tenant[], route: Route, last = ""): string | undefined {
  if ([ROUTE_CLUSTER, ROUTE_VROUTERS].includes(route.tenant)) return undefined;
  if (user.tenantId) {
    const own = tenants.find(({ id }) => id === user.tenantId);
    return own && own.slug !== route.tenant ? routeHref(own.slug) : undefined;
  }
  if (route.tenant) return undefined;
  const slugs = tenants.map(({ slug }) => slug).sort((a, b) => a.localeCompare(b, "en", { numeric: true }));
  const slug = slugs.includes(last) ? last : slugs[0];
  return slug && routeHref(slug);
}

const KEY = "cvlan.tenant";

/** Local storage may be unavailable. */
export function lastTenant(): string {
  try {
    return localStorage.getItem(KEY) ?? "";
  } catch {
    return "";
  }
}

export function lastTenantSet(slug: string): void {
  try {
    localStorage.setItem(KEY, slug);
  } catch {
    // The next visit then starts with the first tenant.
  }
}
