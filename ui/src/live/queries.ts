/**
 * The operations as queries. The event stream keeps those of `useList` and `useItem` up to date: the first word of a key
 * selects the fold (features/registry.ts), and the rest is its scope. Without a stream they are polled. An empty tenant
 * disables them, unless it selects the operation's cluster-wide twin.
 */
import { type QueryKey, type UseQueryOptions, useQuery, useQueryClient } from "@tanstack/react-query";
import { call, type Exact } from "../api/call";
import type { Operation } from "../gen/api";
import type { Snapshot } from "./fold";
import { itemRead, type ListOperation, listRead } from "./list";
import { usePolling } from "./live";

type Options<Reply, Data = Reply> = Omit<UseQueryOptions<Reply, Error, Data>, "queryKey" | "queryFn">;

const lacksTenant = ({ hasTwin }: { hasTwin?: true }, params: { tenant?: string }) => !hasTwin && params.tenant === "";

/** `max` is as for `listRead`. */
export const listQuery = <Params extends object, Given extends Params, Item>(
  queryKey: QueryKey,
  operation: ListOperation<Params, Item>,
  params: Exact<Given, Params>,
  max: number | undefined,
) => ({
  queryKey,
  queryFn: ({ signal }: { signal: AbortSignal }) => listRead<Params, Given, Item>(operation, params, max, signal),
});

export function useList<Params extends object, Given extends Params, Item>(
  queryKey: QueryKey,
  operation: ListOperation<Params, Item>,
  params: Exact<Given, Params>,
  { max, ...options }: Options<Snapshot<NoInfer<Item>>> & { max?: number } = {},
) {
  return useQuery({
    ...listQuery<Params, Given, Item>(queryKey, operation, params, max),
    enabled: !lacksTenant(operation, params),
    refetchInterval: usePolling(),
    ...options,
  });
}

/** The response is the only item of the snapshot. */
export function useItem<Params extends object, Given extends Params, Reply>(
  queryKey: QueryKey,
  operation: Operation<Params, never, Reply>,
  params: Exact<Given, Params>,
  options: Options<Snapshot<NoInfer<Reply>>> = {},
) {
  return useQuery({
    queryKey,
    queryFn: ({ signal }) => itemRead<Params, Given, Reply>(operation, params, signal),
    enabled: !lacksTenant(operation, params),
    refetchInterval: usePolling(),
    ...options,
  });
}

/** A response that events do not change. `at` is as for a request. */
export function useCall<Params extends object, Given extends Params, Reply, Data = Reply>(
  queryKey: QueryKey,
  operation: Operation<Params, never, Reply>,
  params: Exact<Given, Params>,
  { at, ...options }: Options<NoInfer<Reply>, Data> & { at?: string },
) {
  return useQuery({ queryKey, queryFn: ({ signal }) => call(operation, params, { at, signal }), ...options });
}

/** Returns a function that reads all queries again whose keys begin with one of `keys`. */
export function useRefresh(...keys: QueryKey[]): () => Promise<void> {
  const client = useQueryClient();
  return async () => {
    await Promise.all(keys.map((queryKey) => client.invalidateQueries({ queryKey })));
  };
}
