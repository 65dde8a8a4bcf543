import { useEffect, useState } from "react";
import type { Route } from "./route";

/** Debounce interval. Browsers rate-limit URL changes. */
const DEBOUNCE_MS = 250;

/** An input that is stored in the URL. It shows typing immediately, and calls `write` after a pause. */
export function useTyped(route: Route, text: string, write: (text: string) => void) {
  const [typed, setTyped] = useState<string>();
  // biome-ignore lint/correctness/useExhaustiveDependencies: navigation discards the typed text
  useEffect(() => setTyped(undefined), [route]);
  // biome-ignore lint/correctness/useExhaustiveDependencies: only the text is debounced
  useEffect(() => {
    if (typed === undefined) return;
    const timer = setTimeout(() => write(typed), DEBOUNCE_MS);
    return () => clearTimeout(timer);
  }, [typed]);
  return [typed ?? text, setTyped] as const;
}
