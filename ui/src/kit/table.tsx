/** A plain table in a flush section. In a narrow one, each row becomes a block of two columns. */
import type { ReactNode } from "react";
import { Skeleton } from "./panel";
import { ProblemBox } from "./problem";

export interface Column<Item> {
  title: string;
  isNumeric?: boolean;
  render: (item: Item) => ReactNode;
}

interface TableProps<Item> {
  label: string;
  columns: readonly Column<Item>[];
  items: readonly Item[];
}

const CELL = "@3xl:px-2 @3xl:py-2 @3xl:first:pl-4 @3xl:last:pr-4";
const NUMERIC = "num @3xl:text-right @3xl:whitespace-nowrap";

export function Table<Item>({ label, columns, items }: TableProps<Item>) {
  if (items.length === 0) return null;
  return (
    <table aria-label={label} className="w-full text-left">
      <thead className="@max-3xl:hidden">
        <tr className="border-b">
          {columns.map(({ title, isNumeric }) => (
            <th key={title} scope="col" className={`label ${CELL} ${isNumeric ? NUMERIC : ""}`}>
              {title}
            </th>
          ))}
        </tr>
      </thead>
      <tbody>
        {items.map((item, at) => (
          <tr
            // biome-ignore lint/suspicious/noArrayIndexKey: rows have no state, and not every item has an id
            key={at}
            className="grid-cols-2 gap-x-3 gap-y-1 border-b border-line/60 hover:bg-raised/60 @max-3xl:grid @max-3xl:px-4 @max-3xl:py-2.5"
          >
            {columns.map(({ title, isNumeric, render }) => (
              <td key={title} className={`wrap-anywhere ${CELL} ${isNumeric ? NUMERIC : ""}`}>
                <span className="block text-2xs text-muted @3xl:hidden">{title} </span>
                {render(item)}
              </td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}

/** The second line of a cell. */
export const Detail = ({ children }: { children: ReactNode }) => (
  <span className="block text-xs text-muted">{children}</span>
);

export const NoRows = ({ children }: { children: ReactNode }) => (
  <p className="border-b px-4 py-3 text-muted">{children}</p>
);

/** A skeleton until the query has a response, and its error if it fails. */
export function QueryState({ query }: { query: { data: unknown; error: unknown; refetch: () => unknown } }) {
  if (!query.error) return query.data ? null : <Skeleton rows={3} />;
  return (
    <div className="border-b p-3">
      <ProblemBox error={query.error} onRetry={() => void query.refetch()} />
    </div>
  );
}
