import { sleep } from "../lib/async.ts";
import { reasonOf } from "../lib/errors.ts";
import { retry } from "../lib/retry.ts";

/**
 * The delay between attempts to exec in a paused container, and the total time after which the exec fails, in
 * milliseconds.
 */
const [RETRY_MS, MAX_PAUSE_WAIT_MS] = [250, 60_000];

/**
 * Calls `exec` to start a process in a container, and retries while the container is paused, as during a
 * backup. A pause is recognized by the error text, because containerd and runc have no code for it. Retrying
 * is safe, because that error occurs before the process exists. Throws the last error of `exec`.
 */
export async function afterPause<T>(exec: () => Promise<T>, signal?: AbortSignal): Promise<T> {
  return await retry(exec, {
    isRetryable: (error) => reasonOf(error).includes("cannot exec in a paused"),
    giveUpAfterMs: MAX_PAUSE_WAIT_MS,
    pause: () => sleep(RETRY_MS, signal),
  });
}
