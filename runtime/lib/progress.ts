import { AbortScope, sleep, untilAborted } from "./async.ts";
import { RuntimeError } from "./errors.ts";

/**
 * How many times the progress counter is read within one idle timeout. The timeout expires after this many
 * unchanged readings, not after an elapsed time. A stall of this process therefore cannot cause a timeout by
 * itself.
 */
const READINGS = 30;

/** The progress of an operation, in bytes. */
export interface Progress {
  doneBytes: number;
  /**
   * Total number of bytes; zero if unknown. Absent if the total is unchanged from the expected or previously
   * reported value.
   */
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
  /**
   * How long the value of `counter` may stay unchanged before the work counts as stalled and is aborted, in
   * milliseconds.
   */
  idleMs: number;
  signal?: AbortSignal;
}

/**
 * Runs work of unbounded duration, as long as it makes progress. If the counter stays unchanged for `idleMs`,
 * aborts the signal of `work` and throws `timeout`, without waiting for `work` to finish. Any fixed deadline
 * would be too short for some amount of data on some link.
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
