/** A list of changes, newest first. It grows at the old end by cursor, and at the new end when events arrive. */
import type { ParamsOf } from "../../api/call";
import type * as api from "../../gen/api";
import type { Change, ChangeList } from "../../gen/cvlan/v1/history";
import { type Store, storeCreate } from "../../lib/store";

export type Read = (params: Partial<Record<keyof ParamsOf<typeof api.changeList>, string>>) => Promise<ChangeList>;

/** Maximum number of loaded changes. */
export const CHANGES_MAX = 2_000;
/** Maximum number of requests in a row. A search may return empty pages, and the reader then decides to continue. */
export const PAGES_MAX = 200;

export interface FeedState {
  items: readonly Change[];
  /** The position of the next older page. Undefined before the first page, and empty at the start of the log. */
  cursor: string | undefined;
  isLoading: boolean;
  error: unknown;
}

export interface Feed {
  state: Store<FeedState>;
  /** Loads older changes. */
  more(): Promise<void>;
  /** Loads the changes that are newer than the list. */
  refresh(): Promise<void>;
}

const seqOf = ({ firstSeq }: Change) => Number(firstSeq);

/** `newest` returns an event that the next response is certain to include. `size` is the number of changes per step. */
export function feedCreate(read: Read, newest: () => number, size: number): Feed {
  const state = storeCreate<FeedState>({ items: [], cursor: undefined, isLoading: true, error: undefined });
  const update = (part: Partial<FeedState>) => state.set({ ...state.get(), ...part });
  const limit = String(size);
  /** The list has every match up to this event. */
  let top = 0;

  const older = async () => {
    update({ isLoading: true, error: undefined });
    const wanted = Math.min(state.get().items.length + size, CHANGES_MAX);
    for (let pages = 0; pages < PAGES_MAX; pages += 1) {
      const { items, cursor } = state.get();
      if (cursor === "" || items.length >= wanted) return;
      if (cursor === undefined) top = newest();
      const page = await read({ limit, cursor: cursor ?? "" });
      update({ items: [...items, ...page.items], cursor: page.nextCursor });
    }
  };

  const newer = async () => {
    const { items, cursor } = state.get();
    if (cursor === undefined) return older();
    // A change that awaits confirmation is read again, because its state changes.
    const pending = items.findLast(({ confirmBy }) => confirmBy);
    const since = pending ? seqOf(pending) - 1 : Math.max(top, Number(items[0]?.lastSeq ?? 0));
    const reached = newest();
    const page = await read({ limit, since: String(since) });
    const all = [...page.items, ...items.filter((item) => seqOf(item) <= since)];
    top = reached;
    if (page.nextCursor === "" && all.length <= CHANGES_MAX) return update({ items: all, error: undefined });
    // The list would have a gap or exceed its bound, so it starts again.
    const first = await read({ limit });
    update({ items: first.items, cursor: first.nextCursor, error: undefined });
    if (first.items.length < size) await older();
  };

  // One task runs at a time, and each kind waits at most once.
  let queue = Promise.resolve();
  const waiting = new Set<() => Promise<void>>();
  const enqueue = (task: () => Promise<void>) => {
    if (waiting.has(task)) return queue;
    waiting.add(task);
    queue = queue.then(async () => {
      waiting.delete(task);
      await task().catch((error) => update({ error }));
      if (state.get().isLoading) update({ isLoading: false });
    });
    return queue;
  };
  return { state, more: () => enqueue(older), refresh: () => enqueue(newer) };
}

/** The first window of `changeAfter`, in events. */
const WINDOW = 32;
const WINDOWS_MAX = 48;

/**
 * The oldest change after the event `seq`. The controller lists the newest first, so this widens a window until it has
 * a change, and then bisects.
 */
export async function changeAfter(read: Read, seq: number, newest: number): Promise<Change | undefined> {
  let [since, end, width] = [seq, newest, WINDOW];
  let found: Change | undefined;
  for (let tries = 0; tries < WINDOWS_MAX && since < end; tries += 1) {
    const until = Math.min(end, since + width);
    const { items, nextCursor } = await read({ since: String(since), until: String(until), limit: String(WINDOW) });
    const oldest = items.at(-1);
    if (oldest && !nextCursor) return oldest;
    if (oldest) [found, end] = [oldest, seqOf(oldest) - 1];
    if (!nextCursor) since = until;
    if (nextCursor) width = Math.ceil((Math.min(end, until) - since) / 2);
    else width = found ? Math.ceil((end - since) / 2) : width * 8;
  }
  return found;
}
