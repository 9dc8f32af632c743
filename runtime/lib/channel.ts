import { cannot } from "./errors.ts";
import { BoundedQueue } from "./bounded_queue.ts";

/**
 * Maximum number of pending items in a {@linkcode Channel}. A reader that falls further behind is
 * disconnected with an error.
 */
export const MAX_CHANNEL_ITEMS = 8_192;

/**
 * Bounded queue between a producer and one reader. A slow reader gets an error instead of blocking the
 * producer.
 */
export class Channel<T> extends BoundedQueue<T> {
  readonly #what: string;

  /**
   * Creates a channel. `what` names its items, for the error that a reader gets if it falls too far behind.
   */
  constructor(what: string) {
    super(MAX_CHANNEL_ITEMS);
    this.#what = what;
  }

  /** Adds an item. If the queue is full, ends the channel with an error for the reader, and returns false. */
  push(item: T): boolean {
    if (!this.isFull) {
      this.add(item);
      return true;
    }
    this.discard(
      cannot(`follow ${this.#what}`, "exhausted", "the reader fell too far behind"),
    );
    return false;
  }

  /** Yields the items until the channel is closed or the signal aborts. Closes the channel when the reader stops. */
  async *read(signal: AbortSignal): AsyncGenerator<T> {
    try {
      yield* this[Symbol.asyncIterator](signal);
    } finally {
      this.close();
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
      const reason = `${MAX_EVENT_READERS} clients are already watching, which is the limit`;
      throw cannot("watch events", "exhausted", reason);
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
