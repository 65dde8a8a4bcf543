/** A view is a named URL of the machine list. Saved views are in this browser's local storage. */
import { type Route, routeAt, routeHref, routeParse } from "../../lib/route";
import { storeCreate, useStore } from "../../lib/store";

export interface View {
  name: string;
  href: string;
}

const KEY = "cvlan.views";
const VIEWS_MAX = 50;
export const VIEW_NAME_MAX = 40;

/** Local storage may be unavailable, or contain invalid data. */
function read(): readonly View[] {
  try {
    const found: unknown = JSON.parse(localStorage.getItem(KEY) ?? "[]");
    const isView = (each: Partial<View> | null) => typeof each?.name === "string" && typeof each.href === "string";
    return Array.isArray(found) ? found.filter(isView).slice(0, VIEWS_MAX) : [];
  } catch {
    return [];
  }
}

const saved = storeCreate<readonly View[] | undefined>(undefined);

function write(views: readonly View[]): void {
  saved.set(views);
  try {
    localStorage.setItem(KEY, JSON.stringify(views));
  } catch {
    // The view then lasts until the tab is closed.
  }
}

const all = () => saved.get() ?? read();

/** The views of a tenant, in the order in which they were saved. */
export function useViews(tenant: string): readonly View[] {
  const views = useStore(saved, (value) => value) ?? read();
  return views
    .filter(({ href }) => routeParse(href).tenant === tenant)
    .map((view) => ({ ...view, href: routeAt(view.href) }));
}

/** Replaces a view of the same name. A view has no moment. */
export function viewSave(view: View): void {
  const isOther = ({ name, href }: View) =>
    name !== view.name || routeParse(href).tenant !== routeParse(view.href).tenant;
  write([...all().filter(isOther), { ...view, href: routeAt(view.href, "") }].slice(-VIEWS_MAX));
}

export const viewDelete = (view: View) =>
  write(all().filter(({ name, href }) => name !== view.name || href !== routeAt(view.href, "")));

/** The list's URL parameters. */
export interface Shown {
  filter: string;
  sort: string;
}

export function shownOf({ query }: Pick<Route, "query">): Shown {
  const params = new URLSearchParams(query);
  return { filter: params.get("q") ?? "", sort: params.get("sort") ?? "" };
}

export const shownHref = (tenant: string, { filter = "", sort = "" }: Partial<Shown> = {}) =>
  routeHref(tenant, "", "", { q: filter, sort });

let last = "";

/** Records the list's URL for the link back from a machine. */
export const listSeen = () => {
  last = location.hash;
};

/** The list as the user left it. */
export const listHref = (tenant: string) => (routeParse(last).tenant === tenant ? routeAt(last) : shownHref(tenant));
