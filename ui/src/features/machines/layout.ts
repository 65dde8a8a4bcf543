/** Layout of the virtualized machine list. Pure. */

/** In pixels. They must match the CSS classes of the rows. */
export interface Heights {
  /** The column headers. */
  head: number;
  /** The title of a group. */
  title: number;
  row: number;
  /** The remedy line below a machine that needs attention. */
  remedy: number;
}

export const WIDE: Heights = { head: 36, title: 30, row: 52, remedy: 24 };
export const NARROW: Heights = { head: 0, title: 30, row: 56, remedy: 40 };

/** Rows of equal height. */
export interface Group {
  /** The index of its first row in the whole list. */
  index: number;
  count: number;
  /** Pixels from the top of the list to the first row. */
  top: number;
  rowHeight: number;
}

/** The machines that need attention, then the others. Without the first group there are no titles. */
export function groupsOf(needs: number, others: number, heights: Heights): [Group, Group] {
  const { head, row, remedy } = heights;
  const title = needs > 0 ? heights.title : 0;
  const first: Group = { index: 0, count: needs, top: head + title, rowHeight: row + remedy };
  const top = first.top + needs * first.rowHeight + (others > 0 ? title : 0);
  return [first, { index: needs, count: others, top, rowHeight: row }];
}

/** The rows that intersect a pixel range. `last` is exclusive. */
export function rowsWithin({ top, rowHeight, count }: Group, { from, to }: { from: number; to: number }) {
  const within = (row: number) => Math.min(count, Math.max(0, row));
  const first = within(Math.floor((from - top) / rowHeight));
  return { first, last: Math.max(first, within(Math.ceil((to - top) / rowHeight))) };
}

/** `index` counts across all groups. */
export function rowBounds(groups: readonly Group[], index: number): { top: number; height: number } | undefined {
  const group = groups.find((each) => index >= each.index && index < each.index + each.count);
  return group && { top: group.top + (index - group.index) * group.rowHeight, height: group.rowHeight };
}
