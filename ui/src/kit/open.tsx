/** The open dialog. Any component can open one. */
import { Fragment, type ReactNode, useEffect } from "react";
import { focusBack } from "../lib/focus";
import { storeCreate, useStore } from "../lib/store";

type Render = (close: () => void) => ReactNode;

interface Opened {
  key: number;
  render: Render;
  close: () => void;
}

const opened = storeCreate<Opened | undefined>(undefined);
let count = 0;
/** What had the focus before the first of several dialogs. */
let origin: Element | null = null;

/** Replaces the open dialog, if any. */
export function dialogOpen(render: Render): void {
  count += 1;
  if (!opened.get()) origin = document.activeElement;
  const now: Opened = {
    key: count,
    render,
    // A late response to a closed dialog must not close the next one.
    close: () => {
      if (opened.get() === now) opened.set(undefined);
    },
  };
  opened.set(now);
}

export const dialogClose = () => opened.set(undefined);

export function OpenDialog() {
  const now = useStore(opened, (value) => value);
  const isOpen = now !== undefined;
  useEffect(() => {
    if (!isOpen) focusBack(origin);
  }, [isOpen]);
  return now && <Fragment key={now.key}>{now.render(now.close)}</Fragment>;
}
