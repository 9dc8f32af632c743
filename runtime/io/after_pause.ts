import { sleep } from "../lib/async.ts";
import { reasonOf } from "../lib/errors.ts";
import { retry } from "../lib/retry.ts";

/** Interval between attempts, and the time after which a pause is reported, milliseconds. */
const [RETRY_MS, PATIENCE_MS] = [250, 60_000];

/**
 * Starts a process in a container, and waits if that is paused, as it is during a backup. containerd and runc report a pause only
 * in words, and before the process exists. Throws the last error of `exec`.
 */
export async function afterPause<T>(exec: () => Promise<T>, signal?: AbortSignal): Promise<T> {
  return await retry(exec, {
    isRetryable: (error) => reasonOf(error).includes("cannot exec in a paused"),
    giveUpAfterMs: PATIENCE_MS,
    pause: () => sleep(RETRY_MS, signal),
  });
}
