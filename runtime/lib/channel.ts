import { RuntimeError } from "./errors.ts";

/**
 * Maximum number of pending items in a {@linkcode Channel}. A reader that falls further behind is
 * disconnected with an error.
 */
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

  /**
   * Creates a channel. `what` names its items, for the error that a reader gets if it falls too far behind.
   */
  constructor(what: string) {
    this.#what = what;
  }

  /** Adds an item. If the queue is full, ends the channel with an error for the reader, and returns false. */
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

/**
 * Maximum number of concurrent readers of an {@linkcode EventFanout}. Additional readers get
 * `resource_exhausted`.
 */
export const MAX_EVENT_READERS = 256;

/**
 * Delivers each event to all subscribed readers. A slow reader is disconnected with an error instead of
 * blocking the others.
 */
export class EventFanout<T> {
  readonly #readers = new Set<Channel<T>>();
  /** Number of readers that were disconnected because they were too slow. */
  cutOff = 0;

  /** Number of subscribers that are currently reading the events. */
  get readers(): number {
    return this.#readers.size;
  }

  publish(event: T): void {
    for (const reader of this.#readers) if (!reader.push(event)) this.cutOff++;
  }

  /**
   * Subscribes to future events until the signal aborts. Throws `exhausted` if there are {@linkcode MAX_EVENT_READERS} readers
   * already.
   */
  watch(signal: AbortSignal): AsyncGenerator<T> {
    if (this.#readers.size >= MAX_EVENT_READERS) {
      throw new RuntimeError(
        "exhausted",
        `Cannot watch events: ${MAX_EVENT_READERS} clients are already watching, which is the limit`,
      );
    }
    const reader = new Channel<T>("events");
    if (!signal.aborted) this.#readers.add(reader);
    // Removes the reader even if its generator is never started, because the generator's `finally` does not run then.
    const remove = () => void this.#readers.delete(reader);
    signal.addEventListener("abort", remove, { once: true });
    return read(reader, { signal, remove });
  }
}

async function* read<T>(
  reader: Channel<T>,
  { signal, remove }: { signal: AbortSignal; remove: () => void },
): AsyncGenerator<T> {
  try {
    yield* reader.read(signal);
  } finally {
    signal.removeEventListener("abort", remove);
    remove();
  }
}
