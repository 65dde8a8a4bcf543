/** The queries of the time bar. They all read the present. */
import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { call } from "../../api/call";
import { checkpointNewest } from "../../api/checkpoint";
import { PRESENT } from "../../api/session";
import * as api from "../../gen/api";
import { changesRead } from "../change/api";
import { changeAfter, type Read } from "../change/feed";
import { momentText, type Range } from "./model";

/** The number of bars, and of the slider's steps. */
export const BUCKETS = 120;
const ACTIVITY_POLL_MS = 30_000;

export interface Histogram extends Range {
  counts: number[];
}

async function histogramRead(tenant: string, spanMs: number, signal: AbortSignal): Promise<Histogram> {
  const options = { ...PRESENT, signal };
  // The range depends on the controller's clock and on the start of the history, not on the browser's clock.
  const { earliest = "", until: now = "" } = await call(api.activityGet, { tenant, buckets: 1 }, options);
  // Date.parse drops microseconds, which would give a time before the earliest one.
  const since = Math.min(Date.parse(now), Math.max(Date.parse(earliest) + 1, Date.parse(now) - spanMs));
  const params = { tenant, since: momentText(since), buckets: BUCKETS };
  const { counts, until = now } = await call(api.activityGet, params, options);
  return { since, until: Date.parse(until), counts };
}

/** An empty tenant disables the query. */
export const useHistogram = (tenant: string, spanMs: number) =>
  useQuery({
    queryKey: ["time", "activity", tenant, String(spanMs)],
    queryFn: ({ signal }) => histogramRead(tenant, spanMs, signal),
    enabled: tenant !== "",
    placeholderData: keepPreviousData,
    refetchInterval: ACTIVITY_POLL_MS,
    gcTime: 0,
  });

/** The changes before and after the event `seq`, which is undefined for the present. */
export async function neighboursRead(tenant: string, seq: number | undefined, signal?: AbortSignal) {
  const read: Read = (params) => changesRead({ tenant, ...params }, signal);
  const { items, nextCursor } = await read({ until: String(seq ?? ""), limit: "1" });
  const next = seq === undefined ? undefined : await changeAfter(read, seq, checkpointNewest()?.seq ?? seq);
  // The oldest change created the tenant or starts the history, so there is no state before it.
  return { previous: items[0], next, canGoBack: items.length > 0 && nextCursor !== "" };
}

export const useNeighbours = (tenant: string, seq: number | undefined) =>
  useQuery({
    queryKey: ["time", "neighbours", tenant, seq],
    queryFn: ({ signal }) => neighboursRead(tenant, seq, signal),
    refetchInterval: ACTIVITY_POLL_MS,
    gcTime: 0,
  });
