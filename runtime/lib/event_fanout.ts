import { RuntimeError } from "./errors.ts";
import { Channel } from "./channel.ts";

/** Maximum number of concurrent readers of an {@linkcode EventFanout}. */
export const MAX_EVENT_READERS = 256;

/** Delivers each event to all subscribed readers. Slow readers are evicted with an error instead of blocking others. */
export class EventFanout<T> {
  readonly #readers = new Set<Channel<T>>();
  /** Number of readers that were evicted because they were too slow. */
  cutOff = 0;

  /** Number of current readers. */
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
      throw new RuntimeError("exhausted", `Cannot watch events: ${MAX_EVENT_READERS} callers watch already`);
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
