import { type ReactNode, useState } from "react";
import type { Node, Tenant } from "../../api/types";
import { Button } from "../../kit/button";
import { Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { count, moment, naturalCompare, timeFull } from "../../lib/format";
import { useMinute } from "../../lib/hooks";
import { ROUTE_ACCESS, routeHref } from "../../lib/route";
import { useStore } from "../../lib/store";
import { directoryVersion } from "../../live/directory";
import { EventSentence } from "../log/sentence";
import { RouteLine, useRoutes } from "../route";
import { useNodeGroups, useNodeHistory } from "./related";

/** Events that are shown at first, and that each "Show older" adds. */
const HISTORY_STEP = 10;

interface SectionProps {
  title: string;
  query: { data: unknown; error: unknown; refetch: () => unknown };
  /** The text for an empty list. */
  none: string;
  lines: readonly ReactNode[];
  children?: ReactNode;
}

function Section({ title, query: { data, error, refetch }, none, lines, children }: SectionProps) {
  return (
    <section aria-label={title} className="min-w-0">
      <h2 className="label border-b pb-1.5">{title}</h2>
      {!data && (error ? <ProblemBox error={error} onRetry={() => void refetch()} /> : <Skeleton rows={1} />)}
      {Boolean(data) && lines.length === 0 && <p className="py-2 text-muted">{none}</p>}
      <ul className="divide-y divide-line/60">{lines}</ul>
      {children}
    </section>
  );
}

export function NodeRoutesAndGroups({ tenant, node, mayWrite }: { tenant: Tenant; node: Node; mayWrite: boolean }) {
  const routes = useRoutes(tenant.id);
  const groups = useNodeGroups(node);
  const routeLines = (routes.data?.items ?? [])
    .filter(({ viaId }) => viaId === node.id)
    .toSorted((a, b) => naturalCompare(a.prefix, b.prefix))
    .map((route) => <RouteLine key={route.id} tenant={tenant.slug} {...{ route, mayWrite }} />);
  const groupLines = (groups.data?.items ?? []).map(({ id, name, description }) => (
    <li key={id} className="py-1.5 wrap-anywhere touch:py-0">
      <a
        href={routeHref(tenant.slug, ROUTE_ACCESS, "", { show: "groups" })}
        className="font-medium text-accent hover:underline touch:inline-block touch:py-2.5"
      >
        {name}
      </a>{" "}
      <bdi className="text-muted">{description}</bdi>
    </li>
  ));
  return (
    <div className="border-t">
      <div className="grid max-w-6xl gap-x-12 gap-y-3 px-4 py-3 min-[75rem]:grid-cols-2">
        <Section title="Routes" query={routes} none="Not a subnet router or exit node." lines={routeLines} />
        <Section title="Groups" query={groups} none="Not in any group." lines={groupLines} />
      </div>
    </div>
  );
}

/** The newest event first. */
export function NodeHistory({ node }: { node: Node }) {
  const history = useNodeHistory(node);
  const [shown, setShown] = useState(HISTORY_STEP);
  const now = useMinute();
  // Resources that are loaded later become links.
  useStore(directoryVersion, (version) => version);
  const events = history.data?.items ?? [];
  const lines = events
    .slice(-shown)
    .toReversed()
    .map((event) => (
      <li key={event.seq} className="flex items-baseline gap-x-3 py-1.5 phone:flex-col">
        <time dateTime={event.time} title={timeFull(event.time)} className="num w-32 shrink-0 text-muted phone:text-xs">
          {event.time && moment(event.time, now)}
        </time>
        <span className="min-w-0 wrap-anywhere">
          <EventSentence event={event} />
          {event.reason && (
            <span className="block text-muted">
              “<bdi>{event.reason}</bdi>”
            </span>
          )}
        </span>
      </li>
    ));
  return (
    <div className="border-t">
      <div className="max-w-6xl px-4 py-3">
        <Section title="History" query={history} none="Its events have been trimmed from the log." lines={lines}>
          {history.data?.complete === false && (
            <p className="py-2 text-warn">
              Only {count(events.length)} events were loaded, starting with the oldest. The Events page shows the
              newest.
            </p>
          )}
          {events.length > shown && (
            <Button variant="quiet" className="-ml-2.5" onClick={() => setShown(shown + HISTORY_STEP)}>
              Show older
            </Button>
          )}
        </Section>
      </div>
    </div>
  );
}
