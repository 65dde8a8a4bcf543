/**
 * The account that prefills the login form. It comes from the URL, local storage or the controller's default tenant.
 * The controller reveals no other tenant and no user before a login.
 */
import { problemOf } from "../../api/problem";
import { type Route, routeHref, taskOf } from "../../lib/route";

const TENANT_KEY = "cvlan.login.tenant";
const USER_PARAMETER = "user";

export interface Account {
  name: string;
  /** Empty for a cluster-wide user. */
  tenant: string;
  /** True if the tenant is only the URL's or the default one. Cluster-wide users open such pages too. */
  isGuess: boolean;
}

/** The link with which a user logs in for the first time. */
export const loginHref = (tenant: string, name: string) => routeHref(tenant, "", "", { [USER_PARAMETER]: name });

export const linkedUser = ({ query }: Route) => new URLSearchParams(query).get(USER_PARAMETER) ?? "";

/** Any link can name the tenant for the login, as in #/?tenant=acme. */
export const linkedTenant = ({ query }: Route) => new URLSearchParams(query).get("tenant") ?? "";

/** `last` is the tenant of the last login in this browser, if there was one. */
export function accountPropose(route: Route, last: string | undefined, defaultTenant = ""): Account {
  if (linkedTenant(route)) return { name: linkedUser(route), tenant: linkedTenant(route), isGuess: false };
  const shown = route.tenant.startsWith("~") || taskOf(route) ? "" : route.tenant;
  const name = linkedUser(route);
  if (name) return { name, tenant: shown, isGuess: false };
  const tenant = last ?? (shown || defaultTenant);
  return { name: tenant || taskOf(route) ? "" : "admin", tenant, isGuess: last === undefined && tenant !== "" };
}

/** Calls `login` with the account's tenant, and after a wrong guess without one. Returns the tenant that was accepted. */
export async function accountLogin({ tenant, isGuess }: Account, login: (tenant: string) => Promise<void>) {
  try {
    await login(tenant);
    return tenant;
  } catch (error) {
    if (!isGuess || problemOf(error).code !== "login_failed") throw error;
    await login("");
    return "";
  }
}

export function lastLoginTenant(): string | undefined {
  try {
    return localStorage.getItem(TENANT_KEY) ?? undefined;
  } catch {
    return undefined;
  }
}

export function lastLoginTenantSet(tenant: string): void {
  try {
    localStorage.setItem(TENANT_KEY, tenant);
  } catch {
    // Without local storage, the next login uses the URL.
  }
}
