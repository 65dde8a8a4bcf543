import type { ReactNode } from "react";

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
      <Title className="text-base font-semibold">{title}</Title>
      {children}
    </div>
  );
}

interface PageHeadProps {
  title: string;
  parent?: { name: string; href: string };
  /** A subtitle, shown if it fits. */
  more?: ReactNode;
  actions?: ReactNode;
  /** Adds a bottom border. */
  lined?: boolean;
}

/** A resource's name is never truncated. On a phone it has its own line. */
export function PageHead({ title, parent, more, actions, lined = false }: PageHeadProps) {
  return (
    <header
      className={`flex min-h-13 shrink-0 items-center gap-2.5 py-1.5 pr-3 pl-4 ${lined ? "border-b" : ""} ${parent ? "phone:flex-wrap phone:gap-y-0" : ""}`}
    >
      {parent && (
        <>
          <a href={parent.href} className="text-muted hover:underline touch:py-2.5">
            {parent.name}
          </a>
          <span className="text-muted phone:hidden">/</span>
        </>
      )}
      <h1
        title={title}
        className={`text-[1.15rem] font-semibold ${parent ? "min-w-0 wrap-anywhere phone:order-last phone:basis-full phone:pb-0.5" : "shrink-0"}`}
      >
        {title}
      </h1>
      {more && <span className="min-w-0 truncate text-muted phone:hidden">{more}</span>}
      {actions && <span className="ml-auto flex shrink-0 items-center gap-1.5">{actions}</span>}
    </header>
  );
}

export function Fact({ term, children }: { term: string; children: ReactNode }) {
  return (
    <div className="flex min-w-0 break-inside-avoid items-baseline gap-3 py-0.75">
      <dt className="w-24 shrink-0 text-muted">{term}</dt>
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
