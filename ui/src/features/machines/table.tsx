import { type KeyboardEvent, type MouseEvent, memo, useEffect, useMemo, useRef, useState } from "react";
import { Icon } from "../../kit/icon";
import { dialogOpen } from "../../kit/open";
import { focusIsNowhere, useFocusLost } from "../../lib/focus";
import { count } from "../../lib/format";
import { useMinute, useShortcut, useSize, useVisibleRange } from "../../lib/hooks";
import { NodeDeleteDialog } from "../node/delete";
import { type Group, groupsOf, type Heights, NARROW, rowBounds, rowsWithin, WIDE } from "./layout";
import { type Machine, rowsCount, type Sort, type SortKey, sortParse } from "./model";
import { type ColumnName, columnCount, MachineRow, type RowContext } from "./row";

const NARROW_BELOW = 640;

interface TableProps {
  tenant: string;
  needs: readonly Machine[];
  others: readonly Machine[];
  /** As in the URL. */
  sort: string;
  onSort: (sort: Sort) => void;
  /** The selected ids; undefined for a read-only user. */
  selected: ReadonlySet<string> | undefined;
  onSelect: (ids: ReadonlySet<string>) => void;
  /** The newest version, if some machines run an older one. */
  newest: string;
  /** Columns without information. */
  empty: readonly ColumnName[];
  /** The applied filter; empty while results are loading. */
  appliedFilter: string;
  /** True while only the top of the list has loaded. */
  isLoading: boolean;
}

/** The scroll position and the focused row, restored on return from a machine's page. */
let left = { href: "", top: 0, row: -1 };

function useScrollRestore(scroller: React.RefObject<HTMLElement | null>): void {
  useEffect(() => {
    const element = scroller.current;
    if (!element) return;
    if (left.href === location.hash) element.scrollTop = left.top;
    const href = location.hash;
    const keep = () => {
      left = { row: -1, ...(left.href === href && left), href, top: element.scrollTop };
    };
    element.addEventListener("scroll", keep, { passive: true });
    return () => element.removeEventListener("scroll", keep);
  }, [scroller]);
}

/** Keyboard navigation. The target row may be rendered only after the list has scrolled. */
function useRowNavigation(
  scroller: React.RefObject<HTMLElement | null>,
  groups: readonly Group[],
  head: number,
  width: number,
) {
  const isBack = left.row >= 0 && left.href === location.hash;
  const [at, setAt] = useState(isBack ? left.row : 0);
  const stepped = useRef(false);
  /** True on return from a machine's page. */
  const returns = useRef(isBack);
  const total = groups.reduce((sum, group) => sum + group.count, 0);
  useEffect(() => {
    // The rows are rendered once their width is known.
    if (!stepped.current && !(returns.current && width > 0)) return;
    const link = scroller.current?.querySelector<HTMLElement>(`[data-row="${at}"]`);
    if (!link) return;
    if (stepped.current || focusIsNowhere()) link.focus({ preventScroll: true });
    stepped.current = false;
    returns.current = false;
  });
  const step = (by: number) => {
    const next = Math.min(total - 1, Math.max(0, at + by));
    const [element, place] = [scroller.current, rowBounds(groups, next)];
    if (!element || !place) return;
    const bottom = place.top + place.height - element.clientHeight;
    if (place.top - head < element.scrollTop) element.scrollTop = place.top - head;
    else if (bottom > element.scrollTop) element.scrollTop = bottom;
    stepped.current = true;
    setAt(next);
  };
  /** Records that a row has the focus. */
  const reach = (row: number) => {
    left = { href: location.hash, top: scroller.current?.scrollTop ?? 0, row };
    setAt(row);
  };
  return { at: Math.min(at, Math.max(0, total - 1)), reach, step };
}

const STEPS: Readonly<Record<string, number>> = {
  ...{ ArrowDown: 1, ArrowUp: -1, PageDown: 10, PageUp: -10, Home: -Infinity, End: Infinity },
};

/** Focuses the row that last had the focus. */
export function rowFocus(within: Element | null | undefined, options?: FocusOptions): void {
  const row = within?.querySelector<HTMLElement>('[data-row][tabindex="0"]') ?? within?.querySelector("[data-row]");
  if (row instanceof HTMLElement) row.focus(options);
}

/** Arrow keys move, x selects, Enter opens, and Delete deletes. */
export const MachineTable = memo(function MachineTable(props: TableProps) {
  const { needs, others, selected, onSelect, appliedFilter, isLoading } = props;
  const scroller = useRef<HTMLDivElement>(null);
  const { width } = useSize(scroller);
  const range = useVisibleRange(scroller);
  const narrow = width < NARROW_BELOW;
  const columns = columnsOf(width, props.empty);
  const heights = narrow ? NARROW : WIDE;
  const groups = groupsOf(needs.length, others.length, heights);
  const { at, reach, step } = useRowNavigation(scroller, groups, heights.head, width);
  const last = useRef(0);
  useScrollRestore(scroller);
  useShortcut("ArrowDown", () => rowFocus(scroller.current));
  // After a deletion, focus the next row. Scrolling also removes the focused row, and must not be undone.
  useFocusLost(scroller, () => rowFocus(scroller.current, { preventScroll: true }));

  const machineAt = (index: number) => (index < needs.length ? needs[index] : others[index - needs.length]);
  /** With Shift, toggles the range from the previously toggled row. */
  const toggle = (index: number, isRange = false) => {
    const machine = machineAt(index);
    if (!selected || !machine?.node) return;
    const next = new Set(selected);
    const [from, to] = isRange ? [Math.min(last.current, index), Math.max(last.current, index)] : [index, index];
    const isOn = !selected.has(machine.id);
    for (let row = from; row <= to; row += 1) {
      const { id = "", node } = machineAt(row) ?? {};
      if (node && isOn) next.add(id);
      else next.delete(id);
    }
    last.current = index;
    onSelect(next);
  };
  const press = (event: KeyboardEvent) => {
    const [by, node] = [STEPS[event.key], machineAt(at)?.node];
    if (event.ctrlKey || event.metaKey || event.altKey) return;
    if (by !== undefined) step(by);
    else if (event.key === "x") toggle(at);
    else if (event.key === "Delete" && selected?.size === 0 && node) {
      dialogOpen((close) => <NodeDeleteDialog node={node} onClose={close} />);
    } else return;
    event.preventDefault();
  };
  return (
    <div className="gutter flex min-h-0 flex-1 flex-col not-phone:pb-6">
      <div ref={scroller} className="card min-h-0 overflow-auto">
        <table
          className="w-full table-fixed border-separate border-spacing-0"
          aria-busy={isLoading}
          aria-rowcount={isLoading ? -1 : needs.length + others.length}
        >
          {narrow && (
            <colgroup>
              <col />
              <col className="w-20" />
            </colgroup>
          )}
          {!narrow && <Head {...props} columns={columns} />}
          <tbody onKeyDown={press} onFocus={(event) => reach(rowOf(event.target) ?? at)}>
            <Rows {...{ ...props, narrow, columns, at, heights, range, toggle, groups }} />
          </tbody>
        </table>
        {appliedFilter && needs.length + others.length === 0 && (
          <p className="p-6 text-center text-muted" role="status">
            No machine matches “{appliedFilter}”.
          </p>
        )}
      </div>
    </div>
  );
});

function rowOf(target: EventTarget): number | undefined {
  const text =
    target instanceof HTMLElement ? target.closest("tr")?.querySelector("[data-row]")?.getAttribute("data-row") : "";
  return text ? Number(text) : undefined;
}

interface RowsProps extends TableProps {
  groups: readonly [Group, Group];
  heights: Heights;
  narrow: boolean;
  columns: readonly ColumnName[];
  at: number;
  /** The pixels to fill with rows. */
  range: { from: number; to: number };
  toggle: (index: number, isRange?: boolean) => void;
}

function Rows({ groups, heights, needs, others, range, toggle, at, isLoading, ...rest }: RowsProps) {
  const now = useMinute();
  const context: RowContext = { ...rest, now };
  const span = columnCount(context);
  const part = (machines: readonly Machine[], group: Group) => {
    const { first, last } = rowsWithin(group, range);
    return (
      <>
        <Spacer span={span} height={first * group.rowHeight} />
        {machines.slice(first, last).map((machine, offset) => {
          const index = group.index + first + offset;
          return (
            <MachineRow
              key={machine.id}
              {...{ machine, index, context }}
              needsAttention={group === groups[0]}
              focusable={index === at}
              isSelected={rest.selected?.has(machine.id) ?? false}
              onSelect={(event: MouseEvent) => toggle(index, event.shiftKey)}
            />
          );
        })}
        <Spacer span={span} height={(group.count - last) * group.rowHeight} />
      </>
    );
  };
  return (
    <>
      {needs.length > 0 && <Title {...{ span, isLoading }} text="Needs attention" total={needs.length} />}
      {part(needs, groups[0])}
      {needs.length > 0 && others.length > 0 && (
        <Title {...{ span, isLoading }} text="Other machines" total={others.length} />
      )}
      {part(others, groups[1])}
    </>
  );
}

const Title = ({ text, total, span, isLoading }: { text: string; total: number; span: number; isLoading: boolean }) => (
  <tr className="h-7.5">
    <th colSpan={span} scope="rowgroup" className="label border-b border-line/60 bg-ground px-3.5 text-left">
      {text} {!isLoading && <span className="num font-normal text-muted">{count(total)}</span>}
    </th>
  </tr>
);

/** Fills the height of the rows that are not rendered. */
function Spacer({ height, span }: { height: number; span: number }) {
  if (height <= 0) return null;
  return (
    <tr>
      <td colSpan={span} height={height} className="p-0" />
    </tr>
  );
}

interface Column {
  name: ColumnName;
  label: string;
  /** A CSS class. */
  width: string;
  /** Minimum table width, in pixels. */
  from?: number;
  /** Absent if the column is not sortable. */
  sort?: SortKey;
}

/** The name has the width that the others leave. */
const COLUMNS: readonly Column[] = [
  { name: "name", label: "Machine", width: "", sort: "name" },
  { name: "state", label: "State", width: "w-50", sort: "state" },
  { name: "owner", label: "Owner", width: "w-42 min-[90rem]:w-54", from: 800, sort: "owner" },
  { name: "network", label: "Network", width: "w-24", from: 900, sort: "network" },
  { name: "address", label: "Address", width: "w-36", sort: "address" },
  { name: "system", label: "System", width: "w-31", from: 1_040, sort: "version" },
  { name: "seen", label: "Last seen", width: "w-26 text-right", sort: "seen" },
];

const NETWORK_WIDTH_PX = 96;

/** The non-empty columns that fit. Without the column Network, System fits earlier. */
function columnsOf(width: number, empty: readonly ColumnName[]): ColumnName[] {
  const freed = (name: ColumnName) => (name === "system" && empty.includes("network") ? NETWORK_WIDTH_PX : 0);
  const fitting = COLUMNS.filter(({ from = 0, name }) => width + freed(name) >= from && !empty.includes(name));
  return fitting.map(({ name }) => name);
}

const HEAD = "sticky top-0 z-10 border-b bg-panel px-2.5 text-left font-normal";

function Head(props: TableProps & { columns: readonly ColumnName[] }) {
  const { needs, others, onSort, selected, onSelect, columns, isLoading } = props;
  const total = useMemo(() => rowsCount({ needs, others }), [needs, others]);
  const ids = () => [...needs, ...others].filter(({ node }) => node).map(({ id }) => id);
  const isAll = useMemo(() => {
    if (total === 0 || !selected || selected.size < total) return false;
    return [...needs, ...others].every(({ id, node }) => !node || selected.has(id));
  }, [needs, others, selected, total]);
  const sort = sortParse(props.sort);
  return (
    <thead>
      <tr className="h-9">
        {selected && (
          <th className={`${HEAD} w-10 pl-3.5`}>
            <input
              type="checkbox"
              aria-label={isLoading ? "Select all" : `Select all ${count(total)}`}
              disabled={isLoading}
              className="block size-4 accent-solid"
              checked={isAll}
              onChange={() => onSelect(new Set(isAll ? [] : ids()))}
            />
          </th>
        )}
        {COLUMNS.filter(({ name }) => columns.includes(name)).map(({ name, label, width, sort: key }) => (
          <th
            key={name}
            scope="col"
            aria-sort={key && sort.key === key ? (sort.descending ? "descending" : "ascending") : undefined}
            className={`${HEAD} first:pl-3.5 ${width}`}
          >
            {key ? <SortButton {...{ label, sort, onSort }} name={key} /> : <span className="label">{label}</span>}
          </th>
        ))}
      </tr>
    </thead>
  );
}

interface SortButtonProps extends Pick<TableProps, "onSort"> {
  sort: Sort;
  name: SortKey;
  label: string;
}

function SortButton({ name, label, sort, onSort }: SortButtonProps) {
  const isCurrent = sort.key === name;
  return (
    <button
      type="button"
      className={`label inline-flex items-center gap-1 hover:text-text ${isCurrent ? "text-text" : ""}`}
      onClick={() => onSort({ key: name, descending: isCurrent && !sort.descending })}
    >
      {label}
      {isCurrent && <Icon name="up" className={`size-3 ${sort.descending ? "rotate-180" : ""}`} />}
    </button>
  );
}
