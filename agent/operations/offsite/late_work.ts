import { AbortScope, sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { MAX_DEADLINE_MS, MAX_LATE_TASKS } from "./limits.ts";

/** Returns how long an offsite backup waits for the reading of one application, or for the upload of one volume, in milliseconds. */
export function deadlineOf({ everySeconds }: { everySeconds: number }): number {
  return Math.min(everySeconds * 1000 / 2, MAX_DEADLINE_MS);
}

/** Work on volumes, and how long its caller waits for it. */
export interface TimedWork {
  /** Names of the volumes. */
  volumes: readonly string[];
  /** Milliseconds; `Infinity` to wait until the work ends. */
  deadlineMs: number;
  /** The deadline counts from when this resolves; at once by default. */
  begun?: Promise<void>;
  /** Aborts the work, but only until the deadline. */
  signal: AbortSignal;
  /** Receives an error that the work throws after the deadline. */
  onLateError(error: unknown): void;
}

/**
 * Runs parts of an offsite backup with a deadline. A part that misses it continues in the background, so that the backup can be stored
 * without it. Aborting it instead would keep a large volume from ever getting a backup.
 */
export class LateWork {
  readonly #tasks = new Set<{ volumes: readonly string[]; abort: AbortController; ended: Promise<void> }>();

  /** Names of the volumes whose work has missed its deadline, and is still running. */
  get volumes(): Set<string> {
    return new Set(this.#tasks.values().flatMap(({ volumes }) => volumes));
  }

  get isEmpty(): boolean {
    return this.#tasks.size === 0;
  }

  /** Whether {@linkcode MAX_LATE_TASKS} is reached. Further work then has no deadline. */
  get isFull(): boolean {
    return this.#tasks.size >= MAX_LATE_TASKS;
  }

  /** Waits for `work` until its deadline. Returns whether it has finished. Throws its error if it fails before the deadline. */
  async run(
    work: (signal: AbortSignal) => Promise<unknown>,
    { volumes, deadlineMs, begun, signal, onLateError }: TimedWork,
  ): Promise<boolean> {
    signal.throwIfAborted();
    const abort = new AbortController();
    const forward = () => abort.abort(signal.reason);
    signal.addEventListener("abort", forward);
    const waited = new AbortController();
    using waiting = new AbortScope([waited.signal, signal]);
    const done = work(abort.signal).then(() => true);
    const expire = async () => {
      await untilAborted(begun ?? Promise.resolve(), waiting.signal);
      await sleep(deadlineMs, waiting.signal);
      return this.isFull ? await done : false;
    };
    try {
      // After an abort, the work must have ended before the caller goes on.
      if (await (deadlineMs === Infinity ? done : Promise.race([done, expire().catch(() => done)]))) {
        return true;
      }
    } finally {
      waited.abort();
      signal.removeEventListener("abort", forward);
    }
    const ended = done.then(() => {}, (error) => abort.signal.aborted ? undefined : onLateError(error))
      .finally(() => this.#tasks.delete(task));
    const task = { volumes, abort, ended };
    this.#tasks.add(task);
    return false;
  }

  /** Aborts the work in the background, and waits until it has ended. */
  async cancel(): Promise<void> {
    for (const { abort } of this.#tasks) abort.abort();
    await Promise.all(Array.from(this.#tasks, ({ ended }) => ended));
  }
}
