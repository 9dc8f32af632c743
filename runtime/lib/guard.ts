import { AbortScope, sleep } from "./async.ts";

export interface GuardOptions {
  /** Checks that are repeated every `everyMs` while the work runs. A check throws to abort the work. */
  checks: readonly { everyMs: number; check: (signal: AbortSignal) => Promise<void> }[];
  /**
   * Called after one of the periodic `checks` has failed, to interrupt work that does not react to the abort
   * signal.
   */
  unblock?: () => Promise<void>;
  signal: AbortSignal;
}

/**
 * Runs `work` while repeating each of the `checks` at its interval. As soon as a check throws, aborts `work`
 * and throws the check's error.
 */
export async function guarded(
  work: (signal: AbortSignal) => Promise<unknown>,
  { checks, unblock, signal }: GuardOptions,
): Promise<void> {
  const [failed, done] = [new AbortController(), new AbortController()];
  using scope = new AbortScope([signal, failed.signal]);
  const guards = Promise.allSettled(checks.map(async ({ everyMs, check }) => {
    try {
      for (;;) await sleep(everyMs, done.signal).then(() => check(done.signal));
    } catch (error) {
      if (done.signal.aborted) return;
      failed.abort(error);
      await unblock?.();
    }
  }));
  try {
    await work(scope.signal);
  } finally {
    done.abort();
    await guards;
    failed.signal.throwIfAborted();
  }
}
