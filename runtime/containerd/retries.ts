import { setTimeout as delay } from "node:timers/promises";
import { RuntimeError } from "../lib/errors.ts";

/** Default time limit for retries while containerd is unreachable, milliseconds. */
export const CONTAINERD_ABSENCE_MS = 30_000;

/** Exponential backoff between attempts while containerd is unreachable, milliseconds. */
const RETRY_MS = { first: 20, last: 500 };

/** Options for {@linkcode untilDone}. */
export interface UntilDoneOptions {
  signal?: AbortSignal;
  /** Time limit for retries, milliseconds; {@linkcode CONTAINERD_ABSENCE_MS} by default. */
  absenceMs?: number;
}

/**
 * Runs an idempotent operation. While it fails with `unavailable`, retries it with exponential backoff for up to `absenceMs`. This
 * error means that containerd or a dying shim does not respond.
 */
export async function untilDone<T>(work: () => Promise<T>, options: UntilDoneOptions = {}): Promise<T> {
  const { signal, absenceMs = CONTAINERD_ABSENCE_MS } = options;
  const endMs = performance.now() + absenceMs;
  for (let pauseMs = RETRY_MS.first;; pauseMs = Math.min(pauseMs * 2, RETRY_MS.last)) {
    try {
      return await work();
    } catch (error) {
      const isAway = error instanceof RuntimeError && error.code === "unavailable";
      if (!isAway || performance.now() > endMs || signal?.aborted) throw error;
    }
    await delay(pauseMs, undefined, { signal });
  }
}
