import { requestJson } from "../api/session";
import { filled, type Wire } from "../api/types";
import type { Snapshot } from "./fold";

interface ListResponse<T> {
  items: Wire<T>[];
  nextCursor: string;
}

/** The controller's own limit for one page. */
const PAGE = 1_000;

/**
 * Reads `path` page by page until its end or `max` items. The snapshot has the age of its first page. Later pages may
 * be newer; an event that they already contain changes nothing.
 */
export async function listRead<T>(
  path: string,
  params: Readonly<Record<string, string>>,
  defaults: T,
  max: number,
  signal: AbortSignal,
): Promise<Snapshot<T>> {
  const items: T[] = [];
  let seq: number | undefined;
  let cursor = "";
  do {
    const query = new URLSearchParams({ ...params, limit: String(Math.min(PAGE, max)) });
    if (cursor) query.set("cursor", cursor);
    const page = await requestJson<ListResponse<T>>("GET", `${path}?${query}`, { signal });
    for (const item of page.body.items ?? []) items.push(filled(defaults, item));
    seq ??= page.seq;
    cursor = page.body.nextCursor ?? "";
  } while (cursor && items.length < max);
  return { seq, items, complete: cursor === "" };
}

/** Reads a list that has no pages. */
export async function listReadWhole<T>(path: string, defaults: T, signal: AbortSignal): Promise<Snapshot<T>> {
  const { body, seq } = await requestJson<ListResponse<T>>("GET", path, { signal });
  return { seq, items: (body.items ?? []).map((item) => filled(defaults, item)), complete: true };
}

export const segment = encodeURIComponent;
