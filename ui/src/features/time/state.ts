/** The state of the time bar that is not in the URL. */
import { routeAt, routeGo } from "../../lib/route";
import { storeCreate } from "../../lib/store";

/** The bar is also shown whenever the URL has a moment. */
export const barIsOpen = storeCreate(false);
export const differencesAreShown = storeCreate(true);

/** The header is mounted again for the present, and its button then takes the focus. */
export const nowWantsFocus = storeCreate(false);

/** Shows the current page at another moment. An empty one is the present. */
export function momentGo(at: string, replace = false): void {
  barIsOpen.set(true);
  routeGo(routeAt(location.hash, at), replace);
}

export function backToNow(): void {
  routeGo(routeAt(location.hash, ""));
  barIsOpen.set(false);
  nowWantsFocus.set(true);
}
