/** Maximum number of queued messages. At the limit, producers wait. */
export const MAX_QUEUED_INPUTS = 64;

/** Bounded queue for the client's messages in an exec or attach session. Supports several producers and one consumer. */
export class InputQueue<T> implements AsyncIterable<T> {
  readonly #items: T[] = [];
  /** Pending urgent messages by kind. At most one message of each kind is pending: a new one replaces it. */
  readonly #urgent = new Map<string, T>();
  #closed = false;
  #wakeReader: () => void = () => {};
  #wakeWriters: (() => void)[] = [];

  /** Appends an item. Waits while the queue is full. Returns false if the queue is closed. */
  async push(item: T): Promise<boolean> {
    while (!this.#closed && this.#items.length >= MAX_QUEUED_INPUTS) {
      await new Promise<void>((resolve) => this.#wakeWriters.push(resolve));
    }
    if (this.#closed) return false;
    this.#items.push(item);
    this.#wakeReader();
    return true;
  }

  /**
   * Queues an urgent item ahead of all normal ones, without waiting. If an item of the same kind is pending, such as an older
   * window size, replaces it and returns true. Does nothing if the queue is closed.
   */
  urge(kind: string, item: T): boolean {
    if (this.#closed) return false;
    const isRepeated = this.#urgent.has(kind);
    this.#urgent.set(kind, item);
    this.#wakeReader();
    return isRepeated;
  }

  /** Closes the queue: new items are refused, queued ones are still delivered. */
  close(): void {
    this.#closed = true;
    this.#wakeReader();
    this.#releaseWriters();
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<T> {
    while (true) {
      const [urgent] = this.#urgent;
      if (urgent !== undefined) {
        this.#urgent.delete(urgent[0]);
        yield urgent[1];
      } else if (this.#items.length > 0) {
        const item = this.#items.shift()!;
        this.#releaseWriters();
        yield item;
      } else if (this.#closed) {
        return;
      } else {
        await new Promise<void>((resolve) => this.#wakeReader = resolve);
      }
    }
  }

  #releaseWriters(): void {
    for (const wake of this.#wakeWriters.splice(0)) wake();
  }
}
