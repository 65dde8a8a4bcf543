import type { ReactNode } from "react";
import { count } from "../lib/format";
import { Button } from "./button";

interface SectionHeadProps {
  title: string;
  total: number;
  /** False for a role that may not add items. */
  add: false | { label: string; onClick: () => void };
}

/** The heading of a list. */
export function SectionHead({ title, total, add }: SectionHeadProps) {
  return (
    <div className="flex min-h-7.5 items-center gap-2 border-b">
      <h2 className="label">{title}</h2>
      <span className="num text-xs text-muted">{total > 0 && count(total)}</span>
      {add && (
        <Button variant="quiet" icon="plus" className="-mr-1 ml-auto text-xs" onClick={add.onClick}>
          {add.label}
        </Button>
      )}
    </div>
  );
}

export function SectionTab({ href, current, children }: { href: string; current: boolean; children: ReactNode }) {
  return (
    <a
      href={href}
      aria-current={current || undefined}
      className={`flex h-9 shrink-0 items-center gap-1.5 border-b-2 px-1 focus-visible:-outline-offset-2 touch:h-11 ${current ? "border-solid font-medium" : "border-transparent text-muted hover:text-text"}`}
    >
      {children}
    </a>
  );
}
