/** The caches of React Query. The present and each past moment have their own, so that their data never mixes. */
import { QueryClient } from "@tanstack/react-query";
import { problemOf } from "../api/problem";

/** Reads are retried after network and server errors only. */
const RETRIES = 2;

export const clientCreate = () =>
  new QueryClient({
    defaultOptions: {
      queries: {
        // The event stream keeps the lists up to date (live.ts), whatever the browser thinks of its connection.
        staleTime: Number.POSITIVE_INFINITY,
        refetchOnWindowFocus: false,
        refetchOnReconnect: false,
        networkMode: "always",
        retry: (failures, error) => {
          const { status } = problemOf(error);
          return failures < RETRIES && (status === 0 || status >= 500);
        },
      },
      mutations: { networkMode: "always" },
    },
  });

/** The `meta` of a query that reads the present, also on a page of the past. */
export const READS_PRESENT = { readsPresent: true };

/** The past does not change, so this client polls only the queries that read the present. */
export function pastClientCreate(): QueryClient {
  const client = clientCreate();
  const withDefaults = client.defaultQueryOptions.bind(client);
  client.defaultQueryOptions = (options) => {
    const all = withDefaults(options);
    return all.meta?.readsPresent ? all : { ...all, refetchInterval: false };
  };
  return client;
}
