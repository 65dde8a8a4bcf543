import { isPast } from "../../api/past";
import type { Tenant, User } from "../../api/types";
import { Icon, Mark } from "../../kit/icon";
import { routeHref } from "../../lib/route";
import type { Link } from "../../live/events";
import { AccountButtons } from "../account/menu";
import { TenantSwitch } from "../tenant/switch";
import { TimeButton } from "../time/button";
import { mayReadLog } from "../user/model";
import { useConnection } from "./connection";

const LINKS: Record<Link, { text: string; title: string; classes: string; dot: string }> = {
  live: { text: "Live", title: "Receiving live updates", classes: "text-ok border-ok/30", dot: "bg-glow" },
  connecting: {
    text: "Connecting",
    title: "Connecting to the event stream",
    classes: "text-muted",
    dot: "bg-edge breathe",
  },
  lost: {
    text: "Reconnecting",
    title: "The controller is unreachable. This page shows the last known state.",
    classes: "text-warn border-warn/40 bg-warn-wash",
    dot: "bg-warn breathe",
  },
  denied: {
    text: "Polling",
    title: "Your role cannot view events, so this page refreshes every few seconds.",
    classes: "text-muted",
    dot: "bg-edge",
  },
};

function LinkState() {
  const { text, title, classes, dot } = LINKS[useConnection()];
  return (
    <span
      role="status"
      title={title}
      className={`inline-flex h-6.5 shrink-0 items-center gap-1.75 rounded-full border px-2.5 text-xs font-medium phone:px-2 ${classes}`}
    >
      <span aria-hidden="true" className={`size-1.75 rounded-full ${dot}`} />
      {text}
    </span>
  );
}

interface HeaderProps {
  user: User;
  tenant: Tenant | undefined;
  onGoTo: () => void;
}

export function Header({ user, tenant, onGoTo }: HeaderProps) {
  return (
    <header className="flex h-12 shrink-0 items-center gap-3 border-b bg-panel pr-2.5 pl-4 phone:gap-1.5 phone:pl-3">
      <a
        href={routeHref(tenant?.slug)}
        className="flex shrink-0 items-center gap-2 font-semibold tracking-wide touch:min-h-10"
        aria-label="CVLAN, machines"
      >
        <Mark className="size-5.5" />
        <span className="phone:hidden">CVLAN</span>
      </a>
      <TenantSwitch {...{ user, tenant }} />
      <button
        type="button"
        aria-keyshortcuts="Control+K"
        className="mx-auto flex h-8 w-120 min-w-0 items-center gap-2 rounded-md border border-edge bg-ground px-2.5 text-muted hover:bg-raised touch:h-10 phone:mr-0 phone:w-10 phone:shrink-0 phone:justify-center phone:border-line"
        onClick={onGoTo}
      >
        <Icon name="search" className="size-3.5" />
        <span className="truncate phone:sr-only">Search, or ask: can web reach db?</span>
        <kbd className="ml-auto shrink-0 rounded border bg-panel px-1 font-sans text-2xs touch:hidden">Ctrl K</kbd>
      </button>
      {!isPast() && <LinkState />}
      {mayReadLog(user) && <TimeButton />}
      <AccountButtons user={user} />
    </header>
  );
}
