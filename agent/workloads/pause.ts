import { AbortScope, allDone } from "../../runtime/lib/async.ts";
import { cannot, reasonOf, RuntimeError } from "../../runtime/lib/errors.ts";
import type { WorkloadContext } from "./context.ts";
import { MAX_PAUSE_MS } from "../spec/limits.ts";

/** Delay before a failed resume is retried, in milliseconds. */
const RESUME_RETRY_MS = 1_000;

/** Work to do while workloads are paused, or just before. It must stop when the signal aborts. */
export type PauseWork = (signal: AbortSignal) => Promise<unknown>;

/**
 * Resumes the paused workloads with these ids, while the others stay paused. Other operations on the resumed
 * workloads, such as a stop, still wait until the whole pause has ended.
 */
export type ResumeEarly = (ids: readonly string[]) => Promise<unknown>;

/**
 * Work that runs while workloads are paused, like {@linkcode PauseWork}. It can call `resume` to let some of
 * the workloads continue before it has finished.
 */
export type ResumingWork = (signal: AbortSignal, resume: ResumeEarly) => Promise<unknown>;

/**
 * Runs `work` while the given workloads, and all that share their volumes, are paused and their health checks
 * are suspended. Other operations on these workloads wait until `work` has finished. `work` receives a signal
 * that aborts after {@linkcode MAX_PAUSE_MS}. `onIdle` is awaited just before the pause, once all other
 * operations have finished. Throws `not-found`, or `unavailable` if a workload resumed too early.
 */
export async function whilePaused(
  context: WorkloadContext,
  ids: readonly string[],
  { work, onIdle }: { work: ResumingWork; onIdle?: PauseWork },
): Promise<void> {
  const [id] = ids;
  const { queue, workloads, health, ledger, closing, options: { setTimer } } = context;
  // Lock the workloads in a fixed order, so that concurrent calls cannot deadlock.
  const [first, ...others] = [...new Set([...ids, ...ids.flatMap((each) => ledger.sharing(each))])].sort();
  const whileIdle = async (each: string, next: () => Promise<void>, signal?: AbortSignal) => {
    // Suspend the health checks before entering the workload's queue of operations, to avoid a deadlock.
    // `hold` waits for a check in progress, which can itself be waiting for that queue.
    using _held = await health.hold(each);
    await queue.run(each, next, { signal });
  };
  await whileIdle(first, async () => {
    const timeout = new AbortController();
    using scope = new AbortScope([closing.signal, timeout.signal]);
    const { signal } = scope;
    let action = `pause workload "${id}"`;
    let reason = "another workload that shares its volumes is busy";
    const cancel = setTimer(() => {
      timeout.abort(cannot(action, "timeout", reason));
    }, MAX_PAUSE_MS);
    const pause = async () => {
      if (!ids.some((each) => workloads.has(each))) {
        throw cannot(`pause workload "${id}"`, "not-found", "it has exited");
      }
      reason = "other workloads that must be paused together with it are busy";
      await onIdle?.(signal);
      action += " any longer";
      reason = `the limit is ${MAX_PAUSE_MS / 1000} s`;
      await pauseAll(context, [first, ...others], { work, signal });
    };
    // Wait until every one of the workloads has finished its pending operations before pausing any. Otherwise
    // one could stay paused for minutes while another pulls an image.
    const enter = (at: number): Promise<void> =>
      at === others.length ? pause() : whileIdle(others[at], () => enter(at + 1), signal);
    try {
      await enter(0);
    } catch (error) {
      throw timeout.signal.aborted ? timeout.signal.reason : error;
    } finally {
      cancel();
    }
  });
}

async function pauseAll(
  context: WorkloadContext,
  ids: readonly string[],
  { work, signal }: { work: ResumingWork; signal: AbortSignal },
): Promise<void> {
  const { workloads, options: { engine } } = context;
  const running = ids.filter((id) => workloads.get(id)?.phase === "running");
  const resumed = new Map<string, Promise<{ wasRunning: boolean }>>();
  const resumeOnce: ResumeEarly = (some) => {
    for (const id of running) if (some.includes(id) && !resumed.has(id)) resumed.set(id, resume(context, id));
    return Promise.all(resumed.values());
  };
  try {
    await allDone(running.map((id) => engine.pause(id, { signal })));
    await work(signal, resumeOnce);
  } finally {
    await resumeOnce(running);
  }
  for (const [id, result] of resumed) {
    if (!(await result).wasRunning) continue;
    const reason = "it was resumed because its node's agent did not respond; try again";
    throw cannot(`keep workload "${id}" paused`, "unavailable", reason);
  }
}

/**
 * Resumes a paused workload, with retries until it succeeds. If the agent stops before that, the next agent resumes the workload.
 */
async function resume({ options, closing }: WorkloadContext, id: string): Promise<{ wasRunning: boolean }> {
  for (;;) {
    try {
      return await options.engine.resume(id);
    } catch (error) {
      if (closing.signal.aborted || (error instanceof RuntimeError && error.code === "not-found")) {
        return { wasRunning: false };
      }
      options.log.error("cannot resume a workload yet", { id, error: reasonOf(error) });
      await new Promise<void>((resolve) => options.setTimer(resolve, RESUME_RETRY_MS));
    }
  }
}
