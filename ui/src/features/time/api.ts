/** The queries of the time bar. They all read the present. */
import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { checkpointNewest } from "../../api/checkpoint";
import { PRESENT, requestJson } from "../../api/session";
import type { Activity } from "../../gen/cvlan/v1/history";
import { segment } from "../../live/list";
import { changesRead } from "../change/api";
import { changeAfter } from "../change/feed";
import { momentText, type Range } from "./model";

/** The number of bars, and of the slider's steps. */
export const BUCKETS = 120;
const ACTIVITY_POLL_MS = 30_000;

export interface Histogram extends Range {
  counts: number[];
}

async function histogramRead(tenant: string, spanMs: number, signal: AbortSignal): Promise<Histogram> {
  const read = async (params: Record<string, string>) => {
    const path = `/tenants/${segment(tenant)}/activity?${new URLSearchParams(params)}`;
    return (await requestJson<Activity>("GET", path, { ...PRESENT, signal })).body;
  };
  // The range depends on the controller's clock and on the start of the history, not on the browser's clock.
  const { earliest = "", until: now = "" } = await read({ buckets: "1" });
  // Date.parse drops microseconds, which would give a time before the earliest one.
  const since = Math.min(Date.parse(now), Math.max(Date.parse(earliest) + 1, Date.parse(now) - spanMs));
  const { counts = [], until = now } = await read({ since: momentText(since), buckets: String(BUCKETS) });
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
  const read = (params: Record<string, string>) => changesRead({ tenant, ...params }, signal);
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
