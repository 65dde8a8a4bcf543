import { useRef } from "react";
import type { Tenant, User } from "../../api/types";
import { Icon } from "../../kit/icon";
import { PageHead } from "../../kit/panel";
import { keyHint, useShortcut } from "../../lib/hooks";
import { ROUTE_EVENTS, type Route, routeGo, routeHref } from "../../lib/route";
import { useTyped } from "../../lib/typed";
import { Timeline } from "./timeline";

interface ViewProps {
  user: User;
  /** Undefined for the events of all tenants. */
  tenant?: Tenant;
  route: Route;
}

/** The filter is stored in the URL. */
export function EventsView({ user, tenant, route }: ViewProps) {
  const [first, second] = tenant ? [tenant.slug, ROUTE_EVENTS] : [ROUTE_EVENTS, ""];
  const write = (q: string) => routeGo(routeHref(first, second, "", { q }), true);
  const [text, setText] = useTyped(route, new URLSearchParams(route.query).get("q") ?? "", write);
  const field = useRef<HTMLInputElement>(null);
  useShortcut("/", () => field.current?.focus());
  return (
    <section aria-label="Events" className="flex min-h-0 flex-1 flex-col">
      <PageHead title="Events" actions={tenant && !user.tenantId && <Scope />} />
      <label className="relative mx-3.5 mb-2.5 block">
        <span className="sr-only">Filter events</span>
        <Icon name="search" className="pointer-events-none absolute top-2.25 left-2.5 text-muted touch:top-3" />
        <input
          ref={field}
          type="search"
          className="input pl-8"
          placeholder={`User, resource or date: mara deleted · yesterday · 2026-12-21${keyHint("/")}`}
          value={text}
          onChange={(event) => setText(event.target.value)}
          onKeyDown={(event) => {
            if (event.key === "Escape") setText("");
          }}
        />
      </label>
      <Timeline {...{ tenant, text }} />
    </section>
  );
}

const Scope = () => (
  <a href={routeHref(ROUTE_EVENTS)} className="font-medium text-accent hover:underline touch:py-2.5">
    Events of all tenants
  </a>
);
