import { RuntimeError } from "./errors.ts";

/** Maximum number of pending items in a {@linkcode Channel}. A reader that falls further behind is evicted. */
export const MAX_CHANNEL_ITEMS = 8_192;

/**
 * Bounded queue between a producer and one reader. A slow reader gets an error instead of blocking the
 * producer.
 */
export class Channel<T> {
  readonly #items: T[] = [];
  readonly #what: string;
  #end: { error?: unknown } | undefined;
  #wake = () => {};

  /** `what` describes the items in the error message for a slow reader. */
  constructor(what: string) {
    this.#what = what;
  }

  /** Adds an item. If the queue is full, evicts the reader and returns false. */
  push(item: T): boolean {
    if (this.#end !== undefined) return true;
    if (this.#items.length >= MAX_CHANNEL_ITEMS) {
      this.#items.length = 0;
      this.end(new RuntimeError("exhausted", `Cannot follow ${this.#what}: the reader fell too far behind`));
      return false;
    }
    this.#items.push(item);
    this.#wake();
    return true;
  }

  /** Closes the channel. The reader still receives pending items, then `error` if there is one. */
  end(error?: unknown): void {
    this.#end ??= { error };
    this.#wake();
  }

  /** Yields items until the channel is closed or the signal aborts. Throws the error that was passed to {@linkcode end}, if any. */
  async *read(signal: AbortSignal): AsyncGenerator<T> {
    const onAbort = () => this.#wake();
    signal.addEventListener("abort", onAbort);
    try {
      while (!signal.aborted) {
        const item = this.#items.shift();
        if (item !== undefined) yield item;
        else if (this.#end === undefined) await new Promise<void>((resolve) => this.#wake = resolve);
        else if (this.#end.error !== undefined) throw this.#end.error;
        else return;
      }
    } finally {
      signal.removeEventListener("abort", onAbort);
      this.end();
    }
  }
}
