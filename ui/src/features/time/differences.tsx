/** On a page of the past: the page's resources that were deleted, changed or added since. */
import { useState } from "react";
import type { Past } from "../../api/past";
import type { Tenant, User } from "../../api/types";
import type { DiffItem } from "../../gen/cvlan/v1/history";
import { Button } from "../../kit/button";
import { Skeleton } from "../../kit/panel";
import { UserName } from "../../kit/person";
import { ProblemBox } from "../../kit/problem";
import { count, timeFull } from "../../lib/format";
import { ROUTE_ANY, type Route } from "../../lib/route";
import { useStore } from "../../lib/store";
import { type DiffScope, useDiff } from "../change/api";
import { ResourceDiff } from "../change/diff";
import { POLICY_KINDS, resourceTitle, undoOf } from "../change/model";
import { revertOpen } from "../change/revert";
import { pageOf } from "../nav";
import { PAGES } from "../registry";
import { mayRevert } from "../user/model";
import { timeLabel } from "./model";
import { differencesAreShown } from "./state";

/** Rows that are shown at first, and that each "Show more" adds. */
const SHOWN_STEP = 50;

function scopeOf(route: Route): DiffScope | undefined {
  const page = pageOf(route);
  const kinds = PAGES[page].kinds.flatMap((kind) => (kind === "policy" ? POLICY_KINDS : [kind]));
  // An empty list selects every kind.
  if ((kinds.length === 0 && page !== "events") || route.cvlan === ROUTE_ANY) return undefined;
  return { kinds, id: page === "machines" ? route.node : "" };
}

interface DifferencesProps {
  user: User;
  tenant: Tenant;
  past: Past;
  route: Route;
}

export function Differences({ route, ...props }: DifferencesProps) {
  const scope = scopeOf(route);
  const isShown = useStore(differencesAreShown, (value) => value);
  return isShown && scope && <List key={JSON.stringify(scope)} {...props} scope={scope} />;
}

function List({ user, tenant, past, scope }: Omit<DifferencesProps, "route"> & { scope: DiffScope }) {
  const { data, error, refetch } = useDiff(tenant.id, past.seq, scope);
  const [shown, setShown] = useState(SHOWN_STEP);
  const { items = [], omitted = 0 } = data ?? {};
  const to = String(past.seq);
  const undo = ({ change }: DiffItem) => {
    const verb = change && mayRevert(user) && undoOf(change);
    if (!verb) return undefined;
    const title = `${verb} ${resourceTitle(change)}`;
    const request = { to, kind: change.kind, name: change.id, prune: change.action === "create" };
    return (
      <Button
        variant="link"
        aria-label={`${title}…`}
        onClick={() => revertOpen({ tenantId: tenant.id, title: `${title}?`, verb, request })}
      >
        {verb}…
      </Button>
    );
  };
  const title = `Revert ${tenant.slug} to ${timeLabel(Date.parse(past.time), Date.now())}?`;
  return (
    <section
      aria-label="Differences from now"
      // biome-ignore lint/a11y/noNoninteractiveTabindex: the keyboard scrolls a long list
      tabIndex={0}
      className="max-h-[42%] shrink-0 overflow-auto border-b-2 border-solid/50 focus-visible:-outline-offset-2"
    >
      <div className="sticky top-0 z-2 flex min-h-9 flex-wrap items-center gap-x-3 bg-wash px-4 py-0.5">
        <p role="status" className="font-semibold">
          {data && items.length === 0 ? "Nothing on this page differs from now" : "Different now"}{" "}
          {items.length > 0 && <span className="num font-normal text-muted">{count(items.length + omitted)}</span>}
        </p>
        <p className="ml-auto text-muted phone:hidden">The past is read-only. A revert is recorded as a new change.</p>
        {scope.kinds.length === 0 && items.length > 0 && mayRevert(user) && (
          <Button
            variant="link"
            className="phone:ml-auto"
            onClick={() => revertOpen({ tenantId: tenant.id, title, verb: "Revert", request: { to } })}
          >
            Revert all…
          </Button>
        )}
      </div>
      {!data && !error && <Skeleton rows={1} />}
      {error && (
        <div className="p-3">
          <ProblemBox error={error} onRetry={() => void refetch()} />
        </div>
      )}
      <ul className="divide-y divide-line/60">
        {items.slice(0, shown).map((item) => (
          <li
            key={`${item.change?.kind} ${item.change?.id}`}
            className="grid grid-cols-[minmax(0,1fr)_5.5rem] items-baseline gap-x-4 py-1 pr-2 pl-4 not-phone:grid-cols-[minmax(0,3fr)_minmax(0,2fr)_5.5rem]"
          >
            {item.change && <ResourceDiff change={item.change} />}
            <Origins item={item} />
            <span className="text-right">{undo(item)}</span>
          </li>
        ))}
      </ul>
      {items.length > shown && (
        <Button variant="quiet" className="m-1.5" onClick={() => setShown(shown + SHOWN_STEP)}>
          Show more
        </Button>
      )}
      {items.length <= shown && omitted > 0 && (
        <p className="px-4 py-2 text-muted">And {count(omitted)} more. Choose a later time to see fewer.</p>
      )}
    </section>
  );
}

function Origins({ item: { origins } }: { item: DiffItem }) {
  return (
    <div className="min-w-0 text-muted wrap-anywhere phone:order-last phone:col-span-2 phone:pl-6">
      {origins.map(({ seq, actor, time, reason }) => (
        <p key={seq}>
          <span className="font-medium text-text">
            {actor?.name ? <UserName login={actor.name} id={actor.id} /> : actor?.kind}
          </span>{" "}
          ·{" "}
          <time dateTime={time} title={timeFull(time)}>
            {time && timeLabel(Date.parse(time), Date.now())}
          </time>
          {reason && (
            <>
              {" "}
              · “<bdi>{reason}</bdi>”
            </>
          )}
        </p>
      ))}
    </div>
  );
}
