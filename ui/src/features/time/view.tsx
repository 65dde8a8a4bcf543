/**
 * The view is the present or one past moment, with its own cache. The page is mounted again for each view.
 *
 *   URL at=2h ──▶ GET /tenants?at=2h ──▶ event 4711 ──▶ view: a new cache, at=4711@TIME on every read, no event stream
 */
import { type QueryClient, QueryClientProvider, useQuery } from "@tanstack/react-query";
import { type ReactNode, useEffect, useLayoutEffect } from "react";
import { pathOf } from "../../api/call";
import { checkpointParse } from "../../api/checkpoint";
import { type Past, pastShown } from "../../api/past";
import { request } from "../../api/session";
import * as api from "../../gen/api";
import { useIsHeld } from "../../kit/hold";
import { dialogClose } from "../../kit/open";
import { clockPin } from "../../lib/hooks";
import { storeCreate, useStore } from "../../lib/store";
import { clientCreate, pastClientCreate } from "../../live/client";
import { liveStart, pastStart } from "../../live/live";
import { FOLDS } from "../registry";

interface View {
  key: number;
  client: QueryClient;
  past: Past | undefined;
}

const view = storeCreate<View>({ key: 0, client: clientCreate(), past: undefined });

/** Discards the cache, and starts an empty one for `past` or the present. */
export function viewShow(past: Past | undefined): void {
  const before = view.get();
  dialogClose();
  before.client.clear();
  pastShown.set(past);
  clockPin(past && Date.parse(past.time));
  view.set({ key: before.key + 1, client: past ? pastClientCreate() : clientCreate(), past });
}

/** Gives its children the cache of the view. */
export function InView({ children }: { children: ReactNode }) {
  const { key, client } = useStore(view, (value) => value);
  return (
    <QueryClientProvider key={key} client={client}>
      {children}
    </QueryClientProvider>
  );
}

async function momentResolve(at: string, signal: AbortSignal): Promise<Past> {
  const response = await request("GET", pathOf(api.tenantList, { limit: 1 }), { at, signal });
  await response.text();
  const seq = checkpointParse(response.headers.get("Cvlan-Checkpoint"))?.seq ?? 0;
  return { text: at, seq, time: response.headers.get("Cvlan-Time") ?? "" };
}

/** Makes the view follow the URL's `at`. `past` lags behind while the controller resolves it. */
export function useView(at: string) {
  const { client, past } = useStore(view, (value) => value);
  const isHeld = useIsHeld();
  const resolved = useQuery({
    queryKey: ["moment", at],
    queryFn: ({ signal }) => momentResolve(at, signal),
    enabled: at !== "",
    gcTime: 0,
  });
  const wanted = resolved.data;
  useLayoutEffect(() => {
    // A dialog with a secret outlives the browser's Back button.
    if (!isHeld && wanted !== past && (wanted || !at)) viewShow(wanted);
  }, [at, wanted, past, isHeld]);
  useEffect(() => (past ? pastStart(client, FOLDS) : liveStart(client, FOLDS)), [client, past]);
  return { past, error: resolved.error, retry: () => void resolved.refetch() };
}
