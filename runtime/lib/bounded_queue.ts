/** Queue between several producers and one reader. A subclass decides what a producer does when the queue is full. */
export abstract class BoundedQueue<T> implements AsyncIterable<T> {
  readonly #items: T[] = [];
  readonly #sizeOf: (item: T) => number;
  readonly #producers: (() => void)[] = [];
  #limit: number;
  #size = 0;
  #end: { error?: unknown } | undefined;
  protected wakeReader = (): void => {};

  /** The queue is full once the sizes of its items add up to `limit`. By default, each item has the size 1. */
  constructor(limit: number, sizeOf: (item: T) => number = () => 1) {
    this.#limit = limit;
    this.#sizeOf = sizeOf;
  }

  /** Total size of the queued items. */
  get size(): number {
    return this.#size;
  }

  /** Refuses further items. The reader still receives the queued items, then `error` if there is one. */
  close(error?: unknown): void {
    this.#end ??= { error };
    this.wakeReader();
    this.#wakeProducers();
  }

  /** Drops the queued items, and closes the queue. */
  discard(error?: unknown): void {
    this.#items.length = this.#size = 0;
    this.close(error);
  }

  /** Removes the limit. The producers must then limit the amount themselves. */
  lift(): void {
    this.#limit = Infinity;
    this.#wakeProducers();
  }

  /** Yields items until the queue is closed or the signal aborts. Throws the error that was passed to {@linkcode close}, if any. */
  async *[Symbol.asyncIterator](signal?: AbortSignal): AsyncGenerator<T> {
    const onAbort = () => this.wakeReader();
    signal?.addEventListener("abort", onAbort);
    try {
      while (!signal?.aborted) {
        const item = this.take();
        if (item !== undefined) yield item;
        else if (this.#end === undefined) await new Promise<void>((resolve) => this.wakeReader = resolve);
        else if (this.#end.error !== undefined) throw this.#end.error;
        else return;
      }
    } finally {
      signal?.removeEventListener("abort", onAbort);
    }
  }

  protected get isClosed(): boolean {
    return this.#end !== undefined;
  }

  /** False once the queue is closed, so that no producer keeps waiting. */
  protected get isFull(): boolean {
    return this.#size >= this.#limit && !this.isClosed;
  }

  /** Appends an item, even to a full queue. Returns false, and drops the item, if the queue is closed. */
  protected add(item: T): boolean {
    if (this.isClosed) return false;
    this.#items.push(item);
    this.#size += this.#sizeOf(item);
    this.wakeReader();
    return true;
  }

  /** Removes the item that the reader gets next. Returns undefined if there is none. */
  protected take(): T | undefined {
    const item = this.#items.shift();
    if (item !== undefined) this.#size -= this.#sizeOf(item);
    if (!this.isFull) this.#wakeProducers();
    return item;
  }

  /** Resolves when the queue has room. Another producer may fill it first, so check {@linkcode isFull} again. */
  protected untilRoom(): Promise<void> {
    return new Promise((resolve) => this.#producers.push(resolve));
  }

  #wakeProducers(): void {
    while (this.#producers.length > 0) this.#producers.shift()!();
  }
}
