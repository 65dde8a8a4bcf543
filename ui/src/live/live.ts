/**
 * Follows the log over server-sent events, keeps the newest events for the timeline, and passes all of them to the
 * lists.
 *
 *   GET /log/events?follow=true&display=true&from=SEQ ──▶ event ────▶ timeline, directory of names, folds into cached lists
 *                                        └─▶ presence, state ─▶ cached node lists
 *
 * After an interruption it continues with the event after the last one, so no event is missing or read twice. Presence
 * has no numbers. It may arrive twice, and node lists are read again after each interruption.
 */
import type { QueryClient } from "@tanstack/react-query";
import { call, pathOf } from "../api/call";
import { checkpointLog, checkpointNewest } from "../api/checkpoint";
import { problemOf } from "../api/problem";
import { request } from "../api/session";
import type { LogEvent } from "../api/types";
import * as api from "../gen/api";
import type { NodeStateUpdate } from "../gen/cvlan/v1/node";
import { storeCreate, useStore } from "../lib/store";
import { directoryClear, directoryLearnEvent } from "./directory";
import { EVENTS_MAX, eventsAppend, eventsPrepend, type Live } from "./events";
import { eventSeq, type Folds } from "./fold";
import { type Presence, syncLists } from "./lists";
import { type SseMessage, sseRead } from "./sse";

/** The number of past events loaded at the start. */
export const EVENTS_BEFORE = 300;
const OLDER_PAGE = 500;
/** Pages to search for older events of a tenant among those of all tenants. */
const OLDER_TRIES = 8;
/** The controller sends a comment more often than this, even over a slow network. */
const SILENCE_MS = 75_000;
/** A stream that lasted this long was closed normally. */
const ORDERLY_MS = 5_000;
const BACKOFF_MIN_MS = 300;
const BACKOFF_MAX_MS = 8_000;
const POLL_MS = 5_000;

const NOTHING: Live = { link: "connecting", events: [], from: 1 };

export const live = storeCreate<Live>(NOTHING);
export const useLink = () => useStore(live, (value) => value.link);

/** Without an event stream the lists are read every few seconds. */
export const usePolling = () => (useLink() === "live" ? false : POLL_MS);

function reset(): void {
  live.set(NOTHING);
  directoryClear();
}

function messagesParse(messages: readonly SseMessage[]) {
  const events: LogEvent[] = [];
  const presence = new Map<string, Presence>();
  const states: NodeStateUpdate[] = [];
  for (const { event, data } of messages) {
    try {
      if (event === "event") events.push(JSON.parse(data) as LogEvent);
      else if (event === "state") states.push(JSON.parse(data) as NodeStateUpdate);
      else if (event === "presence") {
        const { nodeId, online = false, faults } = JSON.parse(data) as Partial<Presence & { nodeId: string }>;
        if (nodeId) presence.set(nodeId, { online, faults });
      }
    } catch {
      // Skip invalid JSON; the next message may be valid.
    }
  }
  return { events, presence, states };
}

/** Resumes after the last event, or starts EVENTS_BEFORE events back. */
async function followFrom(signal: AbortSignal): Promise<number> {
  const last = live.get().events.at(-1);
  if (last) return eventSeq(last) + 1;
  if (!checkpointNewest()) await call(api.accountGet, {}, { signal });
  const from = Math.max(1, (checkpointNewest()?.seq ?? 1) - EVENTS_BEFORE + 1);
  live.set({ ...live.get(), from });
  return from;
}

/** Follows the log until the returned function is called. */
export function liveStart(client: QueryClient, folds: Folds): () => void {
  const stop = new AbortController();
  const { signal } = stop;
  const lists = syncLists(client, folds, () => live.get().events);
  let log = checkpointLog();
  let backoff = BACKOFF_MIN_MS;
  let wake = () => {};

  /** After a restore, responses come from a different log, and all cached data is invalid. */
  const otherLog = () => {
    if (log === checkpointLog()) return false;
    log = checkpointLog();
    reset();
    void client.resetQueries();
    return true;
  };

  const follow = async () => {
    otherLog();
    const path = pathOf(api.eventList, { follow: true, display: true, from: await followFrom(signal) });
    const { body } = await request("GET", path, { accept: "text/event-stream", signal });
    if (!body || otherLog()) {
      await body?.cancel();
      return false;
    }
    live.set({ ...live.get(), link: "live" });
    lists.reconnected();
    const since = Date.now();
    for await (const batch of sseRead(body, SILENCE_MS, signal)) {
      backoff = BACKOFF_MIN_MS;
      const { events, presence, states } = messagesParse(batch);
      for (const event of events) directoryLearnEvent(event);
      live.set(eventsAppend(live.get(), events));
      lists.apply(events, presence, states);
    }
    // A stream ends when its access token expires, which is not an error.
    return Date.now() - since >= ORDERLY_MS;
  };

  const pause = () =>
    new Promise<void>((resolve) => {
      const timer = setTimeout(resolve, backoff * (0.5 + Math.random() / 2));
      wake = () => {
        clearTimeout(timer);
        resolve();
      };
    });

  const run = async () => {
    while (!signal.aborted) {
      let denied = false;
      try {
        if (await follow()) continue;
      } catch (error) {
        denied = problemOf(error).status === 403;
      }
      if (signal.aborted) return;
      live.set({ ...live.get(), link: denied ? "denied" : "lost" });
      if (denied) return;
      await pause();
      backoff = Math.min(backoff * 2, BACKOFF_MAX_MS);
    }
  };

  const hurry = () => wake();
  window.addEventListener("online", hurry);
  window.addEventListener("focus", hurry);
  void run();
  return () => {
    stop.abort();
    wake();
    lists.stop();
    window.removeEventListener("online", hurry);
    window.removeEventListener("focus", hurry);
    reset();
  };
}

/** A page of the past has no event stream. Its lists only teach the directory their names. */
export function pastStart(client: QueryClient, folds: Folds): () => void {
  const lists = syncLists(client, folds, () => []);
  return () => {
    lists.stop();
    reset();
  };
}

/** Reads events from before the oldest one here. */
export async function olderLoad(): Promise<void> {
  for (let tries = 0; tries < OLDER_TRIES; tries += 1) {
    const before = live.get().from;
    if (before <= 1 || live.get().events.length >= EVENTS_MAX) return;
    const from = Math.max(1, before - OLDER_PAGE);
    const path = pathOf(api.eventList, { from, to: before - 1, limit: OLDER_PAGE, display: true });
    const response = await request("GET", path, { accept: "application/x-ndjson" });
    const older = (await response.text())
      .split("\n")
      .filter((line) => line.trim() !== "")
      .map((line) => JSON.parse(line) as LogEvent);
    const state = live.get();
    // Events were evicted or the log was replaced meanwhile, so these would leave a gap.
    if (state.from !== before) return;
    for (const event of older) directoryLearnEvent(event);
    const next = eventsPrepend(state, from, older);
    live.set(next);
    if (next.events.length > state.events.length) return;
  }
}
