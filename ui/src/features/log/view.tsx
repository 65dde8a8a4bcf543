import { useRef } from "react";
import { isPast } from "../../api/past";
import type { Tenant, User } from "../../api/types";
import { Icon } from "../../kit/icon";
import { PageHead } from "../../kit/panel";
import { keyHint, useShortcut } from "../../lib/hooks";
import { ROUTE_EVENTS, type Route, routeGo, routeHref } from "../../lib/route";
import { useTyped } from "../../lib/typed";
import { ChangeList } from "../change/list";
import { isAboutLogins, loginsHref } from "../logins/model";
import { mayReadLog } from "../user/model";
import { Timeline } from "./timeline";

interface ViewProps {
  user: User;
  /** Undefined for the events of all tenants. */
  tenant?: Tenant;
  route: Route;
}

/** Changes that are shown at first, and that each "Load older changes" adds. */
const CHANGES_STEP = 50;

/** One line per command, or with `show=raw` one per event. The search is stored in the URL. */
export function EventsView({ user, tenant, route }: ViewProps) {
  const [first, second] = tenant ? [tenant.slug, ROUTE_EVENTS] : [ROUTE_EVENTS, ""];
  const params = new URLSearchParams(route.query);
  const search = params.get("q") ?? "";
  // The list of raw events is the event stream, which a page of the past does not have.
  const isRaw = params.get("show") === "raw" && !isPast();
  const href = (raw: boolean, q: string) => routeHref(first, second, "", { show: raw ? "raw" : "", q });
  const [text, setText] = useTyped(route, search, (q) => routeGo(href(isRaw, q), true));
  const field = useRef<HTMLInputElement>(null);
  useShortcut("/", () => field.current?.focus());
  if (!mayReadLog(user)) return <Denied />;
  return (
    <section aria-label="Events" className="flex min-h-0 flex-1 flex-col">
      <PageHead
        title="Events"
        more={isRaw ? "One line per event. The filter searches the loaded events." : "Who changed what, and when."}
        actions={
          <span className="flex gap-4">
            {!isPast() && (
              <a href={href(!isRaw, search)} className={LINK}>
                {isRaw ? "Changes" : "Raw events"}
              </a>
            )}
            {tenant && !user.tenantId && (
              <a href={routeHref(ROUTE_EVENTS)} className={LINK}>
                Events of all tenants
              </a>
            )}
          </span>
        }
      />
      <div className="gutter mb-3">
        <label className="relative block">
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
        {isAboutLogins(search) && (
          <p role="status" className="mt-3 rounded-lg bg-wash px-4 py-2.5">
            Events record changes. Logins, refusals and lockouts are on the{" "}
            <a href={loginsHref(tenant?.slug)} className="font-semibold underline">
              Logins page
            </a>
            .
          </p>
        )}
      </div>
      <div className="gutter flex min-h-0 flex-1 flex-col not-phone:pb-6">
        <div className="card flex min-h-0 flex-col overflow-clip">
          {isRaw ? (
            <Timeline {...{ tenant, text }} />
          ) : (
            <section aria-label="Changes, newest first" className="relative min-h-0 overflow-auto">
              <ChangeList key={search} {...{ user, search }} tenantId={tenant?.id ?? ""} step={CHANGES_STEP} />
            </section>
          )}
        </div>
      </div>
    </section>
  );
}

const LINK = "font-medium text-accent hover:underline touch:py-2.5";

function Denied() {
  return (
    <>
      <PageHead title="Events" />
      <p className="p-4 text-muted">
        Your role cannot view events. Administrators and auditors can view them here or with{" "}
        <code className="mono">cvlanctl events</code>.
      </p>
    </>
  );
}
