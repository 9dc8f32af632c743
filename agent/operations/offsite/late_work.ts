import { AbortScope, sleep, untilAborted } from "../../../runtime/lib/async.ts";
import { MAX_DEADLINE_MS, MAX_LATE_TASKS } from "./limits.ts";

/**
 * Returns how long an offsite backup waits for one application to be read, or for one volume to be uploaded,
 * in milliseconds.
 */
export function deadlineOf({ everySeconds }: { everySeconds: number }): number {
  return Math.min(everySeconds * 1000 / 2, MAX_DEADLINE_MS);
}

/** Options for work on volumes that has a deadline. */
export interface TimedWork {
  /** Names of the volumes. */
  volumes: readonly string[];
  /** How long the caller waits for the work, in milliseconds. `Infinity` waits until the work finishes. */
  deadlineMs: number;
  /** If set, `deadlineMs` starts to count when this promise resolves. Otherwise it starts with the work. */
  begun?: Promise<void>;
  /**
   * Aborts this part of the offsite backup, but only before `deadlineMs` has passed. A part that misses the
   * deadline continues in the background and ignores this signal.
   */
  signal: AbortSignal;
  /**
   * Called if this part of the offsite backup fails after it has missed its deadline and continued in the
   * background.
   */
  onLateError(error: unknown): void;
}

/**
 * Runs parts of an offsite backup with a deadline. A part that misses it continues in the background, so that the backup can be stored
 * without it. Aborting it instead would keep a large volume from ever getting a backup.
 */
export class LateWork {
  readonly #tasks = new Set<{ volumes: readonly string[]; abort: AbortController; ended: Promise<void> }>();

  /** Names of the volumes whose offsite backup has missed its deadline and continues in the background. */
  get volumes(): Set<string> {
    return new Set(this.#tasks.values().flatMap(({ volumes }) => volumes));
  }

  get isEmpty(): boolean {
    return this.#tasks.size === 0;
  }

  /**
   * Whether {@linkcode MAX_LATE_TASKS} tasks are already running in the background. Further work is then
   * awaited to its end, regardless of its deadline.
   */
  get isFull(): boolean {
    return this.#tasks.size >= MAX_LATE_TASKS;
  }

  /**
   * Starts `work`, a part of an offsite backup, and waits for it until `deadlineMs` has passed. Returns
   * whether it has finished. Throws its error if it fails before the deadline.
   */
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
      // Wait until the work finishes or the deadline passes. If the signal aborts, the work is canceled, so
      // wait for it to end regardless of the deadline.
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

  /** Aborts all background work, and waits until it has finished. */
  async cancel(): Promise<void> {
    for (const { abort } of this.#tasks) abort.abort();
    await Promise.all(Array.from(this.#tasks, ({ ended }) => ended));
  }
}
