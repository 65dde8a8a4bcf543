import type { ReactNode } from "react";
import { Icon } from "./icon";

interface EmptyProps {
  title: string;
  /** It fills the page, so its title is the h1. */
  alone?: boolean;
  children?: ReactNode;
}

/** An empty state, which explains how to get started. */
export function Empty({ title, alone = false, children }: EmptyProps) {
  const Title = alone ? "h1" : "h2";
  return (
    <div className="mx-auto grid max-w-xl gap-3 px-6 py-8">
      <Title className="heading">{title}</Title>
      {children}
    </div>
  );
}

interface PageHeadProps {
  title: string;
  parent?: { name: string; href: string };
  /** Stands before the title. */
  icon?: ReactNode;
  /** A subtitle, which phones omit. */
  more?: ReactNode;
  actions?: ReactNode;
}

/** A resource's name is never truncated. On a phone it has its own line. */
export function PageHead({ title, parent, icon, more, actions }: PageHeadProps) {
  return (
    <header className="gutter grid shrink-0 grid-cols-[minmax(0,1fr)_auto] items-center gap-x-3 pt-6 pb-4 phone:py-2.5">
      {parent && (
        <a
          href={parent.href}
          className="flex items-center gap-1 justify-self-start text-sm text-muted hover:underline not-phone:col-span-2 not-phone:mb-1 touch:py-2.5"
        >
          <Icon name="chevron" className="size-3 rotate-180" />
          {parent.name}
        </a>
      )}
      <div className={`flex min-h-8.5 items-center gap-3 ${parent ? "phone:order-last phone:col-span-2" : ""}`}>
        {icon}
        <h1 className="min-w-0 text-2xl font-semibold tracking-tight wrap-anywhere phone:text-xl">{title}</h1>
      </div>
      <span className="flex items-center gap-2">{actions}</span>
      {more && <p className="col-span-2 mt-0.5 text-muted phone:hidden">{more}</p>}
    </header>
  );
}

/** The scrolling part of a page, with its sections. */
export function PageBody({ label, children }: { label?: string; children: ReactNode }) {
  return (
    <section aria-label={label} className="gutter relative min-h-0 flex-1 overflow-auto">
      <div className="grid grid-cols-1 gap-7 pt-1 pb-8 phone:gap-5">{children}</div>
    </section>
  );
}

export function Fact({ term, children }: { term: string; children: ReactNode }) {
  return (
    <div className="flex min-w-0 break-inside-avoid items-baseline gap-3 py-0.75">
      <dt className="w-28 shrink-0 text-muted phone:w-24">{term}</dt>
      <dd className="min-w-0 flex-1">{children}</dd>
    </div>
  );
}

export function Pill({ tone, children }: { tone: "ok" | "warn" | "bad" | "quiet"; children: ReactNode }) {
  const styles = {
    ok: "text-ok border-ok/35",
    warn: "text-warn border-warn/40",
    bad: "text-bad border-bad/40",
    quiet: "text-muted border-line",
  };
  return (
    <span className={`inline-flex items-center rounded-full border px-1.75 text-2xs font-medium ${styles[tone]}`}>
      {children}
    </span>
  );
}

/** Hollow if presence is unknown. */
export function Dot({ state, className = "" }: { state: "on" | "off" | "none"; className?: string }) {
  const styles = {
    on: "bg-glow shadow-[0_0_0_3px] shadow-glow/20",
    off: "bg-edge",
    none: "border-[1.5px] border-edge",
  };
  return (
    <span aria-hidden="true" className={`inline-block size-2 shrink-0 rounded-full ${styles[state]} ${className}`} />
  );
}

/** A loading skeleton. */
export function Skeleton({ rows = 4 }: { rows?: number }) {
  return (
    <div className="grid gap-2 p-3" role="status" aria-label="Loading">
      {Array.from({ length: rows }, (_, at) => (
        // biome-ignore lint/suspicious/noArrayIndexKey: the bars are all the same
        <div key={at} className="breathe h-5 rounded bg-raised" />
      ))}
    </div>
  );
}
