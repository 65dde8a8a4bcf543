import {
  type RefObject,
  useCallback,
  useEffect,
  useEffectEvent,
  useLayoutEffect,
  useRef,
  useState,
  useSyncExternalStore,
} from "react";

const TICK_MS = 1_000;

let now = Date.now();
let timer: ReturnType<typeof setInterval> | undefined;
const watchers = new Set<() => void>();

function nowSubscribe(watcher: () => void): () => void {
  if (!timer) now = Date.now();
  watchers.add(watcher);
  timer ??= setInterval(() => {
    now = Date.now();
    for (const each of watchers) each();
  }, TICK_MS);
  return () => {
    watchers.delete(watcher);
    if (watchers.size === 0) {
      clearInterval(timer);
      timer = undefined;
    }
  };
}

let pinned: number | undefined;

/** Stops the clock of `useNow` and `useMinute`, so that a page of the past shows the ages and expiries of its time. */
export function clockPin(time: number | undefined): void {
  pinned = time;
}

/** The time, once a second, for components that show an age. */
export const useNow = () => useSyncExternalStore(nowSubscribe, () => pinned ?? now);

/** As `useNow`, but also the present on a page of the past. */
export const useWallClock = () => useSyncExternalStore(nowSubscribe, () => now);

const MINUTE_MS = 60_000;
/** The time, once a minute, for long lists. */
export const useMinute = () => useSyncExternalStore(nowSubscribe, () => pinned ?? now - (now % MINUTE_MS));

/** Returns a function with a stable identity that calls the latest `action`, for memo() components. */
export function useStableCallback<A extends unknown[]>(action: (...args: A) => void): (...args: A) => void {
  const latest = useRef(action);
  useLayoutEffect(() => {
    latest.current = action;
  });
  return useCallback((...args: A) => latest.current(...args), []);
}

/** Returns `text` once it has been unchanged for `afterMs`. */
export function useDebounced(text: string, afterMs: number): string {
  const [settled, setSettled] = useState(text);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(text), afterMs);
    return () => clearTimeout(timer);
  }, [text, afterMs]);
  return settled;
}

/** Typing in a field is not a shortcut. A checkbox in a list takes no text. */
const typing = (target: EventTarget | null) =>
  target instanceof HTMLElement &&
  (target.isContentEditable || target.matches("textarea, select, input:not([type=checkbox]), form input"));

/** Acts on a key that is pressed outside of fields and dialogs. With `mod` (Ctrl or Command) it also acts in fields. */
export function useShortcut(key: string, action: () => void, mod = false): void {
  const act = useEffectEvent(action);
  useEffect(() => {
    const press = (event: KeyboardEvent) => {
      if (event.key !== key || event.altKey || (event.ctrlKey || event.metaKey) !== mod || event.defaultPrevented)
        return;
      if (document.querySelector("dialog[open]") || (!mod && typing(event.target))) return;
      event.preventDefault();
      act();
    };
    window.addEventListener("keydown", press);
    return () => window.removeEventListener("keydown", press);
  }, [key, mod]);
}

/** The shortcut for a field's placeholder; empty on touch screens. */
export const keyHint = (key: string) => (matchMedia("(pointer: coarse)").matches ? "" : ` (${key})`);

/** The overscan, and the step in which the range moves, in pixels. */
const OVERSCAN_PX = 340;

/**
 * The visible pixel range of a scrolled list, including the overscan. Call it in the component that renders the
 * scroller: the layout effects of its children run before React sets the ref.
 */
export function useVisibleRange(scroller: RefObject<HTMLElement | null>) {
  const [range, setRange] = useState({ from: 0, to: 0 });
  useLayoutEffect(() => {
    const element = scroller.current;
    if (!element) return;
    const measure = () => {
      const from = (Math.floor(element.scrollTop / OVERSCAN_PX) - 1) * OVERSCAN_PX;
      const to = (Math.ceil((element.scrollTop + element.clientHeight) / OVERSCAN_PX) + 1) * OVERSCAN_PX;
      setRange((before) => (before.from === from && before.to === to ? before : { from, to }));
    };
    measure();
    element.addEventListener("scroll", measure, { passive: true });
    const observer = new ResizeObserver(measure);
    observer.observe(element);
    return () => {
      element.removeEventListener("scroll", measure);
      observer.disconnect();
    };
  }, [scroller]);
  return range;
}

export function useSize(target: RefObject<HTMLElement | null>) {
  const [size, setSize] = useState({ width: 0, height: 0 });
  useLayoutEffect(() => {
    const element = target.current;
    if (!element) return;
    const measure = () => setSize({ width: element.clientWidth, height: element.clientHeight });
    measure();
    const observer = new ResizeObserver(measure);
    observer.observe(element);
    return () => observer.disconnect();
  }, [target]);
  return size;
}
