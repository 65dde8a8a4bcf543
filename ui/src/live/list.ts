/** Reads responses as snapshots, so that events can change or invalidate them. */
import { callWithHeaders, type Exact } from "../api/call";
import type { Operation } from "../gen/api";
import type { Snapshot } from "./fold";

export type ListOperation<Params, Item> = Operation<Params, never, { items: Item[]; nextCursor?: string }>;

/** The controller's own limit for one page. */
const PAGE = 1_000;

/**
 * Reads a list page by page until its end or `max` items. The snapshot has the age of its first page. Later pages may
 * be newer; an event that they already contain changes nothing. A list that has no pages needs no `max`.
 */
export async function listRead<Params extends object, Given extends Params, Item>(
  operation: ListOperation<Params, Item>,
  params: Exact<Given, Params>,
  max: number | undefined,
  signal: AbortSignal,
): Promise<Snapshot<Item>> {
  const limit = max && Math.min(PAGE, max);
  const items: Item[] = [];
  let seq: number | undefined;
  let cursor = "";
  do {
    const paged: Exact<Given, Params> = { ...params, limit, cursor };
    const page = await callWithHeaders(operation, paged, { signal });
    for (const item of page.body.items) items.push(item);
    seq ??= page.seq;
    cursor = page.body.nextCursor ?? "";
  } while (cursor && items.length < (max ?? 0));
  return { seq, items, complete: cursor === "" };
}

/** Reads one response as a list of one item. */
export async function itemRead<Params extends object, Given extends Params, Reply>(
  operation: Operation<Params, never, Reply>,
  params: Exact<Given, Params>,
  signal: AbortSignal,
): Promise<Snapshot<Reply>> {
  const { body, seq } = await callWithHeaders(operation, params, { signal });
  return { seq, items: [body], complete: true };
}
