import type { ReactNode } from "react";
import { count } from "../lib/format";
import { Button } from "./button";
import { Icon } from "./icon";

interface SectionProps {
  title: string;
  /** The accessible name, if it is not the title. */
  label?: string;
  total?: number;
  /** A remark beside the title. */
  more?: string;
  /** False for a role that may not add items. */
  add?: false | { label: string; onClick: () => void };
  /** Links at the end of the heading's line. */
  actions?: ReactNode;
  /** For rows that have their own padding and bottom border. */
  flush?: boolean;
  children: ReactNode;
}

/** A heading, and a card with a list. */
export function Section({
  title,
  label = title,
  total = 0,
  more,
  add,
  actions,
  flush = false,
  children,
}: SectionProps) {
  return (
    <section aria-label={label} className="min-w-0">
      <div className={`mb-2 flex min-h-8 items-center gap-x-2 gap-y-1 ${actions ? "flex-wrap" : ""}`}>
        <h2 className="heading min-w-0 wrap-anywhere">{title}</h2>
        {total > 0 && <span className="num rounded-full bg-raised px-2 text-xs text-muted">{count(total)}</span>}
        {more && <span className="text-sm text-muted phone:hidden">{more}</span>}
        {(actions || add) && (
          <div className={`ml-auto flex items-center gap-x-2 ${add ? "shrink-0" : "flex-wrap"}`}>
            {actions}
            {add && (
              <Button icon="plus" onClick={add.onClick}>
                {add.label}
              </Button>
            )}
          </div>
        )}
      </div>
      {flush ? <Rows>{children}</Rows> : <div className="card @container px-4 py-1.5">{children}</div>}
    </section>
  );
}

export const SectionLink = ({ href, children }: { href: string; children: ReactNode }) => (
  <a href={href} className="font-medium text-accent hover:underline touch:py-2.5">
    {children}
  </a>
);

/** A card of rows that have their own padding. It hides the bottom border of the last one. */
export const Rows = ({ children }: { children: ReactNode }) => (
  <div className="card @container overflow-clip">
    <div className="-mb-px">{children}</div>
  </div>
);

export const SectionTabs = ({ label, children }: { label: string; children: ReactNode }) => (
  <div className="gutter mb-4 shrink-0 phone:mb-2 phone:px-2">
    <nav
      aria-label={label}
      className="flex flex-wrap gap-x-5 border-b phone:justify-around phone:gap-x-0 phone:text-xs"
    >
      {children}
    </nav>
  </div>
);

const tabClasses = (current: boolean) =>
  `flex h-9 shrink-0 items-center gap-1.5 border-b-2 px-1 focus-visible:-outline-offset-2 touch:h-11 ${current ? "border-solid font-medium" : "border-transparent text-muted hover:text-text"}`;

export function SectionTab({ href, current, children }: { href: string; current: boolean; children: ReactNode }) {
  return (
    <a href={href} aria-current={current || undefined} className={tabClasses(current)}>
      {children}
    </a>
  );
}

export const MoreTab = ({ onClick }: { onClick: () => void }) => (
  <button type="button" aria-haspopup="dialog" className={tabClasses(false)} onClick={onClick}>
    More
    <Icon name="chevron" className="size-3 rotate-90" />
  </button>
);
