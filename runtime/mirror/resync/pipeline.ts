import { AbortScope } from "../../lib/async.ts";

/**
 * Runs `work` for several items concurrently, and yields the results in the order of the items. Starts the
 * next item whenever `hasCapacity` allows it. Nothing starts while the consumer is busy. After a failure or
 * an early return, pending work is aborted and awaited.
 */
export async function* pipeline<T, R>(
  items: AsyncIterable<T> | Iterable<T>,
  work: (item: T, signal: AbortSignal) => Promise<R>,
  { hasCapacity, signal }: { hasCapacity: (pending: T[]) => boolean; signal: AbortSignal },
): AsyncGenerator<R> {
  const pending: { item: T; result: Promise<R> }[] = [];
  const ended = new AbortController();
  using scope = new AbortScope([signal, ended.signal]);
  try {
    for await (const item of items) {
      const result = work(item, scope.signal);
      result.catch(() => {}); // avoid an unhandled rejection; the error is thrown below, when this result is awaited
      pending.push({ item, result });
      while (!hasCapacity(pending.map(({ item }) => item))) yield await pending.shift()!.result;
    }
    while (pending.length > 0) yield await pending.shift()!.result;
  } finally {
    ended.abort();
    await Promise.allSettled(pending.map(({ result }) => result));
  }
}
