/** Restores the keyboard focus after an element is removed. */
import { type RefObject, useEffect, useEffectEvent, useRef, useState } from "react";

export const focusIsNowhere = () => document.activeElement === null || document.activeElement === document.body;

/** The fallback if the focused element was removed, such as the next row of a list. */
let next: (() => void) | undefined;

/** Restores the focus unless the user has moved it. A remounted button is found by its label. */
export function focusBack(before: Element | null): void {
  if (!focusIsNowhere() || !(before instanceof HTMLElement)) return;
  const name = before.getAttribute("aria-label");
  const again = name && document.querySelector<HTMLElement>(`button[aria-label="${CSS.escape(name)}"]`);
  const target = before.isConnected ? before : again;
  if (target) target.focus({ preventScroll: true });
  else if (before !== document.body) next?.();
}

/** For an inline form: returns the focus to the button that opened it. */
export function useFocusBack(): void {
  // The button still exists during the form's first render.
  const [before] = useState(() => document.activeElement);
  useEffect(() => () => focusBack(before), [before]);
}

/** Calls `found` when the focused element is removed from `area` and nothing else has the focus. */
export function useFocusLost(area: RefObject<HTMLElement | null>, found: () => void): void {
  const last = useRef<Element>(null);
  const act = useEffectEvent(found);
  // It may have been removed while a dialog had the focus.
  useEffect(() => {
    next = () => act();
    return () => {
      next = undefined;
    };
  }, []);
  useEffect(() => {
    const note = ({ target }: FocusEvent) => {
      last.current = target instanceof Element && area.current?.contains(target) ? target : null;
    };
    document.addEventListener("focusin", note);
    return () => document.removeEventListener("focusin", note);
  }, [area]);
  useEffect(() => {
    if (!last.current || last.current.isConnected || !focusIsNowhere()) return;
    last.current = null;
    act();
  });
}
