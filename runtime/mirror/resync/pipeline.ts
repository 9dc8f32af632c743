import { AbortScope } from "../../lib/async.ts";
import { MAX_WRITE_BLOCKS } from "../contract.ts";

/** Maximum number of pending transfers. Their flow control windows add up to that of a connection between nodes. */
const MAX_TRANSFERS = 4;
/** Duration of a transfer, relative to the shortest one, from which it counts as having waited in a queue. */
const QUEUED_RATIO = 1.5;
/** Duration of a transfer that shows a link too slow for two at once, milliseconds. */
const SLOW_MS = 400;

/**
 * Yields the results of `work` in the order of the items, and starts it for the next item whenever there is room beside the pending
 * ones. Nothing starts while the consumer is busy. After a failure or an early return, pending work is aborted and awaited.
 */
export async function* pipeline<T, R>(
  items: AsyncIterable<T> | Iterable<T>,
  work: (item: T, signal: AbortSignal) => Promise<R>,
  { hasRoom, signal }: { hasRoom: (pending: T[]) => boolean; signal: AbortSignal },
): AsyncGenerator<R> {
  const pending: { item: T; result: Promise<R> }[] = [], ended = new AbortController();
  using scope = new AbortScope([signal, ended.signal]);
  try {
    for await (const item of items) {
      const result = work(item, scope.signal);
      result.catch(() => {}); // thrown below, in its turn
      pending.push({ item, result });
      while (!hasRoom(pending.map(({ item }) => item))) yield await pending.shift()!.result;
    }
    while (pending.length > 0) yield await pending.shift()!.result;
  } finally {
    ended.abort();
    await Promise.allSettled(pending.map(({ result }) => result));
  }
}

/**
 * Limits the blocks that are on their way to a peer. As in TCP Vegas, the window grows only while transfers take no longer for
 * it. So it hides a link's latency, but builds no queue in which commits and votes would wait.
 */
export class TransferWindow {
  #transfers = 1;
  #shortestMs = Infinity;

  /** Reports whether another transfer may start. */
  readonly hasRoom = (pending: readonly { blocks: readonly number[] }[]): boolean =>
    pending.length < MAX_TRANSFERS &&
    pending.reduce((sum, { blocks }) => sum + blocks.length, 0) < this.#transfers * MAX_WRITE_BLOCKS;

  /** Adapts the window to a completed transfer. Only those of the full size are comparable. */
  record(blockCount: number, elapsedMs: number): void {
    if (blockCount < MAX_WRITE_BLOCKS) return;
    this.#shortestMs = Math.min(this.#shortestMs, elapsedMs);
    const step = elapsedMs <= Math.min(SLOW_MS, QUEUED_RATIO * this.#shortestMs) ? 1 : -1;
    this.#transfers = Math.max(1, Math.min(MAX_TRANSFERS, this.#transfers + step));
  }
}
