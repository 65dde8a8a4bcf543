/** Splits the lines of a diagram into pages. */
import { usePages } from "../../kit/pager";
import { count } from "../../lib/format";

/** More lines at once would cross too often to follow. */
const PAGE_LINES = 20;

/** Another `query` starts at the first page again. */
export function useLinePages<Item>(all: readonly Item[], query: object) {
  const pages = usePages(query);
  // A later response can have fewer pages.
  const start = Math.min(pages.index, Math.ceil(all.length / PAGE_LINES) - 1) * PAGE_LINES;
  const end = Math.min(all.length, start + PAGE_LINES);
  return {
    edges: all.slice(start, end),
    pager: { pages, next: end < all.length ? String(end) : "" },
    range: `Lines ${start + 1}–${end} of ${count(all.length)}`,
  };
}
