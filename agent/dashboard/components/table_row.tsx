import { Component, type ComponentChildren, createRef } from "preact";

/** Distance from the viewport within which rows are updated, as a CSS length. */
const MARGIN = "300px";

const rows = new WeakMap<Element, TableRow>();
const observer = new IntersectionObserver((entries) => {
  for (const { target, isIntersecting } of entries) rows.get(target)?.show(isIntersecting);
}, { rootMargin: MARGIN });

/**
 * Table row that re-renders only while it is near the viewport, so that updates of a long table cost no more than those of a short
 * one.
 */
export class TableRow extends Component<{ cells: () => ComponentChildren }> {
  readonly #element = createRef<HTMLTableRowElement>();
  #isInView = true;

  /** Sets whether the row is near the viewport. The row re-renders when it comes into view. */
  show(isInView: boolean): void {
    const isBack = isInView && !this.#isInView;
    this.#isInView = isInView;
    if (isBack) this.forceUpdate();
  }

  override componentDidMount(): void {
    rows.set(this.#element.current!, this);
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
