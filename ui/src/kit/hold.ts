/** A dialog holds the page while it has the only copy of a secret, or waits for a response that may contain one. */
import { useLayoutEffect } from "react";
import { storeCreate, useStore } from "../lib/store";

const holds = storeCreate(0);

/** Returns true while a dialog must outlive the session. */
export const useIsHeld = () => useStore(holds, (count) => count > 0);

/** While `isActive`, the browser asks before it reloads, leaves or closes the tab. */
export function useHold(isActive: boolean): void {
  // A layout effect: a form hands over to the dialog with its secret in one commit, without a gap.
  useLayoutEffect(() => {
    if (!isActive) return;
    const ask = (event: BeforeUnloadEvent) => event.preventDefault();
    window.addEventListener("beforeunload", ask);
    holds.set(holds.get() + 1);
    return () => {
      window.removeEventListener("beforeunload", ask);
      holds.set(holds.get() - 1);
    };
  }, [isActive]);
}
