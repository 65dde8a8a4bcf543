/** The changes that match a filter, newest first. The controller searches the whole log. */
import { useEffect, useState } from "react";
import { checkpointLog, checkpointNewest } from "../../api/checkpoint";
import { pastShown } from "../../api/past";
import type { User } from "../../api/types";
import { Button } from "../../kit/button";
import { Skeleton } from "../../kit/panel";
import { ProblemBox } from "../../kit/problem";
import { count, day } from "../../lib/format";
import { useStore } from "../../lib/store";
import { REFRESH_MS } from "../../live/lists";
import { live } from "../../live/live";
import { mayRevert } from "../user/model";
import { changesRead } from "./api";
import { CHANGES_MAX, type Feed, type FeedState, feedCreate, type Read } from "./feed";
import { ChangeLine } from "./line";
import { searchParse } from "./model";

interface Filter {
  /** Empty for all tenants and the cluster. */
  tenantId: string;
  search?: string;
  /** `kind` and `id` select one resource. */
  kind?: string;
  id?: string;
}

/** A page of the past lists the changes up to its moment. */
function paramsOf({ tenantId, search = "", kind = "", id = "" }: Filter) {
  const past = pastShown.get();
  const { q, since, until } = searchParse(search, Date.now());
  const text = (time: number | undefined) => (time === undefined ? "" : new Date(time).toISOString());
  const endsAtMoment = past && (until === undefined || until > Date.parse(past.time));
  return { tenant: tenantId, q, kind, id, since: text(since), until: endsAtMoment ? String(past.seq) : text(until) };
}

/** Refreshes the feed after events of its tenant, until `signal` aborts. */
function feedFollow(feed: Feed, tenantId: string, signal: AbortSignal): void {
  let timer: ReturnType<typeof setTimeout> | undefined;
  let seen = Number(live.get().events.at(-1)?.seq ?? 0);
  let lastLink = live.get().link;
  const unsubscribe = live.subscribe(() => {
    const { events, link } = live.get();
    // A read that failed during an outage is repeated when the stream returns.
    if (link === "live" && lastLink === "lost" && feed.state.get().error) void feed.refresh();
    lastLink = link;
    const newest = events.findLast((event) => !tenantId || event.tenantId === tenantId);
    if (!newest || Number(newest.seq) <= seen) return;
    seen = Number(newest.seq);
    timer ??= setTimeout(() => {
      timer = undefined;
      void feed.refresh();
    }, REFRESH_MS);
  });
  signal.addEventListener("abort", () => {
    unsubscribe();
    clearTimeout(timer);
  });
}

function useFeed({ tenantId, search = "", kind = "", id = "" }: Filter, size: number): Feed | undefined {
  const [feed, setFeed] = useState<Feed>();
  // After a restore the log is a different one, and the stream starts again.
  const log = useStore(live, checkpointLog);
  // biome-ignore lint/correctness/useExhaustiveDependencies: another log needs a new feed
  useEffect(() => {
    const stop = new AbortController();
    const params = paramsOf({ tenantId, search, kind, id });
    const read: Read = (page) => changesRead({ ...params, ...page }, stop.signal);
    const next = feedCreate(read, () => checkpointNewest()?.seq ?? 0, size);
    setFeed(next);
    void next.more();
    if (!params.until) feedFollow(next, tenantId, stop.signal);
    return () => stop.abort();
  }, [tenantId, search, kind, id, size, log]);
  return feed;
}

interface ListProps extends Filter {
  user: User;
  /** Changes that are shown at first, and that each "Load older changes" adds. */
  step: number;
  /** The element of the headings for days. */
  Heading?: "h2" | "h3";
}

export function ChangeList(props: ListProps) {
  const feed = useFeed(props, props.step);
  return feed ? <Lines {...props} feed={feed} /> : <Skeleton rows={2} />;
}

function Lines({ feed, user, tenantId, search = "", Heading = "h2" }: ListProps & { feed: Feed }) {
  const state = useStore(feed.state, (value) => value);
  const days = state.items.map(({ time }) => day(time));
  return (
    <>
      <ol>
        {state.items.map((change, at) => (
          <li key={change.firstSeq}>
            {days[at] !== days[at - 1] && (
              <Heading className="label border-b bg-ground px-4 py-1.5">{days[at]}</Heading>
            )}
            <ChangeLine change={change} mayRevert={mayRevert(user)} showTenant={!tenantId} />
          </li>
        ))}
      </ol>
      <Tail {...{ feed, state, search }} />
    </>
  );
}

const SEARCHED_DAY = new Intl.DateTimeFormat("en-GB", { dateStyle: "full" });

function Tail({ feed, state, search }: { feed: Feed; state: FeedState; search: string }) {
  const { items, cursor, isLoading, error } = state;
  if (isLoading && cursor === undefined) return <Skeleton rows={2} />;
  const isFull = items.length >= CHANGES_MAX;
  const isSearch = search.trim() !== "";
  const { since } = searchParse(search, Date.now());
  const period = since === undefined ? "in the log" : `on ${SEARCHED_DAY.format(since + 1)}`;
  const none = isSearch ? `No change ${period} matches.` : "No changes yet.";
  const end = isSearch ? "The whole log was searched." : "Start of the history";
  return (
    <div className="grid justify-items-center gap-2 px-3 py-3 text-xs text-muted">
      <ProblemBox error={error} onRetry={() => void feed.refresh()} />
      <p role="status" className="empty:hidden">
        {isLoading && `Searching older changes… ${count(items.length)} found`}
        {!isLoading && cursor === "" && (items.length > 0 ? end : none)}
        {!isLoading && cursor && isFull && `The list shows at most ${count(CHANGES_MAX)} changes. Narrow the search.`}
      </p>
      {isLoading && <SearchProgress cursor={cursor ?? ""} />}
      {cursor && !isFull && (
        <Button variant="quiet" className="text-xs" aria-disabled={isLoading} onClick={() => isLoading || feed.more()}>
          {isSearch ? "Search older changes" : "Load older changes"}
        </Button>
      )}
    </div>
  );
}

/** A cursor is opaque, so the share is shown only if it is an event number. */
function SearchProgress({ cursor }: { cursor: string }) {
  const newest = checkpointNewest()?.seq ?? 0;
  if (!/^\d+$/.test(cursor) || Number(cursor) > newest) return null;
  return (
    <meter
      aria-label="Share of the log searched"
      className="meter text-accent h-1.5 w-48"
      max={newest}
      value={newest - Number(cursor)}
    />
  );
}
