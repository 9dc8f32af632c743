import { Component, type ComponentChildren, createRef } from "preact";
import { useState } from "preact/hooks";
import { Icon } from "./icon.tsx";
import { More } from "./more.tsx";

/** Number of table rows that are added at a time while the user scrolls. A small number keeps the browser responsive. */
const PAGE_ROWS = 20;
const COLLATOR = new Intl.Collator(undefined, { numeric: true });

/** Column of a {@linkcode Table}. */
export interface Column<Item> {
  title: string;
  /** Returns the value to sort by, which the search also finds if it is a text. If absent, the table cannot be sorted by this column. */
  value?: (item: Item) => string | number;
  cell: (item: Item) => ComponentChildren;
  /** Whether the column contains numbers, which are aligned to the right. */
  isNumber?: boolean;
}

export interface TableProps<Item> {
  /** Describes the table for screen readers. */
  caption: string;
  columns: readonly Column<Item>[];
  items: readonly Item[];
  keyOf: (item: Item) => string;
  /** Returns what the search finds of an item, besides the values of its columns. */
  textOf: (item: Item) => string;
  /** Content shown instead of the table if `items` is empty. */
  empty: ComponentChildren;
  /** Further controls beside the search field. */
  children?: ComponentChildren;
}

/** A table that can be searched and sorted. On a narrow screen, each row is a card. */
export function Table<Item>(props: TableProps<Item>) {
  const { caption, columns, items, keyOf, textOf, empty, children } = props;
  const [search, setSearch] = useState("");
  const [order, setOrder] = useState<{ column: number; isDown: boolean }>();
  const [rows, setRows] = useState(PAGE_ROWS);

  const words = search.toLowerCase().split(/\s+/).filter(Boolean);
  const found = words.length === 0 ? [...items] : items.filter((item) => {
    const values = columns.map(({ value }) => value?.(item)).filter((value) => typeof value === "string");
    const text = [textOf(item), ...values].join(" ").toLowerCase();
    return words.every((word) => text.includes(word));
  });
  const value = order && columns[order.column].value;
  if (value !== undefined) {
    const sign = order!.isDown ? -1 : 1;
    found.sort((a, b) => sign * compare(value(a), value(b)));
  }
  const sortBy = (column: number) => {
    const isSame = order?.column === column;
    setOrder({ column, isDown: isSame ? !order.isDown : columns[column].isNumber === true });
  };
  return (
    <section class="table" aria-label={caption}>
      <div class="tools">
        <label class="search">
          <Icon name="search" />
          <span class="hidden">Search</span>
          <input
            type="search"
            placeholder="Search"
            value={search}
            onInput={(event) => setSearch(event.currentTarget.value)}
          />
        </label>
        <span class="count" role="status">
          {found.length === items.length ? items.length : `${found.length} of ${items.length}`}
        </span>
        {children}
      </div>
      {items.length === 0 ? <div class="empty">{empty}</div> : (
        <table>
          <caption class="hidden">{caption}</caption>
          <thead>
            <tr>
              {columns.map((column, index) => (
                <th
                  key={column.title}
                  scope="col"
                  class={column.isNumber ? "number" : undefined}
                  aria-sort={order?.column === index
                    ? (order.isDown ? "descending" : "ascending")
                    : undefined}
                >
                  {column.value === undefined
                    ? column.title
                    : <button type="button" onClick={() => sortBy(index)}>{column.title}</button>}
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {found.slice(0, rows).map((item) => (
              <TableRow
                key={keyOf(item)}
                cells={() =>
                  columns.map((column) => (
                    <td
                      key={column.title}
                      data-title={column.title}
                      class={column.isNumber ? "number" : undefined}
                    >
                      {column.cell(item)}
                    </td>
                  ))}
              />
            ))}
          </tbody>
        </table>
      )}
      {items.length > 0 && found.length === 0 && <p class="empty">Nothing matches “{search}”.</p>}
      {found.length > rows && <More shown={rows} onMore={() => setRows(rows + PAGE_ROWS)} />}
    </section>
  );
}

function compare(a: string | number, b: string | number): number {
  return typeof a === "string" && typeof b === "string" ? COLLATOR.compare(a, b) : Number(a) - Number(b);
}

/** Distance from the viewport within which rows are updated, as a CSS length. */
const ROW_MARGIN = "300px";

const mountedRows = new WeakMap<Element, TableRow>();
const observer = new IntersectionObserver((entries) => {
  for (const { target, isIntersecting } of entries) mountedRows.get(target)?.show(isIntersecting);
}, { rootMargin: ROW_MARGIN });

/**
 * Table row that re-renders only while it is near the viewport, so that updates of a long table cost no more than those of a short
 * one.
 */
class TableRow extends Component<{ cells: () => ComponentChildren }> {
  readonly #element = createRef<HTMLTableRowElement>();
  #isInView = true;

  /** Sets whether the row is near the viewport. The row re-renders when it comes into view. */
  show(isInView: boolean): void {
    const isBack = isInView && !this.#isInView;
    this.#isInView = isInView;
    if (isBack) this.forceUpdate();
  }

  override componentDidMount(): void {
    mountedRows.set(this.#element.current!, this);
    observer.observe(this.#element.current!);
  }

  override componentWillUnmount(): void {
    observer.unobserve(this.#element.current!);
  }

  override shouldComponentUpdate(): boolean {
    return this.#isInView;
  }

  override render() {
    return <tr ref={this.#element}>{this.props.cells()}</tr>;
  }
}
