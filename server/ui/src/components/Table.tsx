import type { ComponentChildren } from "preact";
import { useRef } from "preact/hooks";
import type { Pages } from "../api/resource";
import { count } from "../lib/format";
import { Button } from "./Button";

export interface Column<T> {
  title: string;
  /** Replaces the title in the header. */
  header?: ComponentChildren;
  cell: (row: T) => ComponentChildren;
  /**
   * On a phone each row becomes a card, in which `name` is the heading and `text` gets a line of its own.
   * `check` and `actions` have no visible title.
   */
  type?: "name" | "text" | "number" | "check" | "actions";
  /** Left out on narrow screens. */
  minor?: boolean;
}

interface Props<T> {
  label: string;
  columns: (Column<T> | false)[];
  rows: T[];
  rowKey: (row: T, index: number) => string | number;
}

export function Table<T>({ label, columns, rows, rowKey }: Props<T>) {
  const shown = columns.filter((column) => column !== false);
  const classOf = ({ type, minor }: Column<T>) => `${type ?? "plain"}-cell ${minor ? "minor" : ""}`;
  return (
    <table aria-label={label}>
      <thead>
        <tr>
          {shown.map((column) => (
            <th key={column.title} scope="col" class={classOf(column)}>
              {column.header ?? <span class={column.type === "actions" ? "unseen" : undefined}>{column.title}</span>}
            </th>
          ))}
        </tr>
      </thead>
      <tbody>
        {rows.map((row, index) => (
          <tr key={rowKey(row, index)}>
            {shown.map((column) => (
              <td key={column.title} class={classOf(column)} data-title={column.title}>
                {column.cell(row)}
              </td>
            ))}
          </tr>
        ))}
      </tbody>
    </table>
  );
}

/** One page of a list, with buttons for the neighboring pages. */
export function PagedTable<T>({
  pages,
  empty,
  ...table
}: Omit<Props<T>, "rows"> & { pages: Pages<T>; empty: ComponentChildren }) {
  const { data, offset, previous, next } = pages;
  const rows = data?.items ?? [];
  const card = useRef<HTMLDivElement>(null);
  function turn(change?: () => void) {
    change?.();
    if ((card.current?.getBoundingClientRect().top ?? 0) < 0) card.current?.scrollIntoView();
  }
  const range = rows.length > 0 ? `${count(offset + 1)}–${count(offset + rows.length)}` : "None on this page";
  return (
    <div class="card" ref={card}>
      {rows.length > 0 ? <Table {...table} rows={rows} /> : !previous && !next && empty}
      {(previous || next) && (
        <footer>
          <span class="muted">
            {data?.total == null || rows.length === 0 ? range : `${range} of ${count(data.total)}`}
          </span>
          <div class="row">
            <Button icon="left" label="Previous page" disabled={!previous} onClick={() => turn(previous)} />
            <Button icon="right" label="Next page" disabled={!next} onClick={() => turn(next)} />
          </div>
        </footer>
      )}
    </div>
  );
}
