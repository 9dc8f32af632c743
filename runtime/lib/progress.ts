import { AbortScope, sleep, untilAborted } from "./async.ts";
import { RuntimeError } from "./errors.ts";

/** Number of readings of the counter within one timeout. Counting them, and not the time, ignores stalls of this process. */
const READINGS = 30;

/** How far some work has come. */
export interface Progress {
  doneBytes: number;
  /** Zero if it is unknown; absent if it is as expected, or as reported before. */
  totalBytes?: number;
}

export type OnProgress = (progress: Progress) => void;

/** Yields the chunks of `data`, and reports the sum of their sizes. */
export async function* counted<Chunk extends Uint8Array>(
  data: AsyncIterable<Chunk>,
  onProgress: OnProgress,
): AsyncGenerator<Chunk> {
  let doneBytes = 0;
  for await (const chunk of data) {
    onProgress({ doneBytes: doneBytes += chunk.length });
    yield chunk;
  }
}

export interface ProgressOptions {
  /** Returns a value that changes whenever the work advances. */
  counter: () => Promise<string | number>;
  /** Time without a change after which the work is given up, milliseconds. */
  idleMs: number;
  signal?: AbortSignal;
}

/**
 * Runs work whose duration grows with data, for as long as it advances. Otherwise aborts the signal of `work` and throws `timeout`,
 * without waiting for its end.
 */
export async function whileProgressing<T>(
  work: (signal: AbortSignal) => Promise<T>,
  { counter, idleMs, signal }: ProgressOptions,
): Promise<T> {
  const stalled = new AbortController();
  const done = new AbortController();
  using scope = new AbortScope([signal, stalled.signal]);
  const watch = async () => {
    for (let last, unchanged = 0; unchanged < READINGS;) {
      await sleep(idleMs / READINGS, done.signal);
      const current = await counter();
      unchanged = current === last ? unchanged + 1 : 0;
      last = current;
    }
    throw new RuntimeError("timeout", `it has made no progress for ${idleMs / 1_000} s`);
  };
  const watching = watch().catch((error) => stalled.abort(error));
  try {
    return await untilAborted(work(scope.signal), scope.signal);
  } finally {
    done.abort();
    await watching;
  }
}
