import { Mutex } from "async-mutex";
import { sleepUnref } from "./async.ts";

/** Serializes and coalesces runs of an operation: all calls during a run share the next run. */
export class SharedRuns<T = void> {
  readonly #work: () => Promise<T>;
  readonly #intervalMs: number;
  readonly #mutex = new Mutex();
  #next?: Promise<T>;

  /** `intervalMs` is the minimum pause between two calls of `work`, in milliseconds. */
  constructor(work: () => Promise<T>, { intervalMs = 0 } = {}) {
    this.#work = work;
    this.#intervalMs = intervalMs;
  }

  /** Requests a run. Returns the result, or throws the error, of the first run that starts after this call. */
  run(): Promise<T> {
    if (this.#next !== undefined) return this.#next;
    this.#next = this.#mutex.runExclusive(() => {
      this.#next = undefined;
      return this.#work();
    });
    if (this.#intervalMs > 0) {
      void this.#mutex.runExclusive(() => sleepUnref(this.#intervalMs));
    }
    return this.#next;
  }

  /**
   * Waits for all runs that have been requested so far. Never throws: a run's error goes only to the callers
   * that requested the run.
   */
  settled(): Promise<void> {
    return this.#mutex.runExclusive(() => {});
  }
}
