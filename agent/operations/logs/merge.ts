import { allDone } from "../../../runtime/lib/async.ts";

/** Maximum number of log streams that the merge opens concurrently. */
const MAX_OPENED_AT_ONCE = 32;

/** A sequence of items that are sorted by time. */
export interface TimedSource<Item> {
  /** No item of this sequence is older than this time, in milliseconds since the epoch. */
  startMs: number;
  open(): AsyncGenerator<Item>;
}

/**
 * Merges sources by the time of their items. On a tie, the earlier source goes first. `sources` must be
 * sorted by `startMs`. Each source is opened only when its start is reached, so that a long history needs few
 * open streams. Buffers one item per open source.
 */
export async function* mergeByTime<Item extends { writtenMs: bigint }>(
  sources: readonly TimedSource<Item>[],
): AsyncGenerator<Item> {
  /** The log streams that are open, in their original order, each with its next item. */
  const heads = new Map<AsyncGenerator<Item>, Item | undefined>();
  const advance = async (items: AsyncGenerator<Item>) => {
    const { done, value } = await items.next();
    if (done) heads.delete(items);
    else heads.set(items, value);
  };
  try {
    for (let opened = 0; opened < sources.length || heads.size > 0;) {
      let first: [AsyncGenerator<Item>, Item] | undefined;
      for (const [items, item] of heads) {
        if (!first || item!.writtenMs < first[1].writtenMs) first = [items, item!];
      }
      const nowMs = first?.[1].writtenMs ?? sources[opened].startMs;
      const due = [];
      while (opened < sources.length && sources[opened].startMs <= nowMs && due.length < MAX_OPENED_AT_ONCE) {
        due.push(sources[opened++].open());
      }
      for (const items of due) heads.set(items, undefined);
      if (due.length > 0) await allDone(due.map(advance));
      else {
        yield first![1];
        await advance(first![0]);
      }
    }
  } finally {
    await Promise.all(Array.from(heads.keys(), (items) => items.return(undefined)));
  }
}

/** Passes the items of any number of producers to one consumer. A producer waits until the consumer is done with its item. */
export class FanIn<Item> implements Disposable {
  readonly #pending: { item: Item; done: () => void }[] = [];
  #wake = () => {};
  #isWoken = false;
  #isClosed = false;

  /** Passes an item to the consumer. Resolves when the consumer has processed it or has disconnected. */
  send(item: Item): Promise<void> {
    if (this.#isClosed) return Promise.resolve();
    return new Promise((done) => {
      this.#pending.push({ item, done });
      this.wake();
    });
  }

  /**
   * Makes the current call of `receive` stop waiting for items. If no call is waiting, the next one does not
   * wait.
   */
  wake(): void {
    this.#isWoken = true;
    this.#wake();
  }

  /** Waits for items or for {@linkcode wake}, then yields all pending items. */
  async *receive(): AsyncGenerator<Item> {
    if (!this.#isWoken) await new Promise<void>((resolve) => this.#wake = resolve);
    this.#isWoken = false;
    for (let count = this.#pending.length; count > 0; count--) {
      yield this.#pending[0].item;
      this.#pending.shift()!.done();
    }
  }

  [Symbol.dispose](): void {
    this.#isClosed = true;
    for (const { done } of this.#pending.splice(0)) done();
  }
}
