/**
 * An object that has a deadline, such as a connection with an idle timeout. The object postpones its
 * `deadlineMs` whenever it makes progress.
 */
export interface Watched {
  /**
   * Deadline in milliseconds, on the clock of {@linkcode Deadlines.nowMs}. Infinity if there is no deadline.
   */
  deadlineMs: number;
  /**
   * Called at every periodic check once the deadline has passed, until `deadlineMs` is postponed or this
   * object is removed from {@linkcode Deadlines}.
   */
  onDeadline(): void;
}

/**
 * Maximum amount by which the clock of {@linkcode Deadlines} advances between two periodic checks, in
 * multiples of the check interval.
 */
const MAX_PERIODS = 2;

/**
 * Coarse deadlines for many connections with a single timer. Setting a deadline only assigns a field; a periodic sweep checks all
 * deadlines. Deadlines fire up to one sweep late, never early.
 *
 * The clock advances by a limited amount per sweep. Otherwise, after the event loop was blocked, a sweep would time out clients
 * whose data has arrived but is not processed yet.
 *
 * The timer pauses while nothing is watched, so that an idle thread sleeps.
 */
export class Deadlines {
  #nowMs: number;
  #sweptMs: number;
  readonly #watched = new Set<Watched>();
  #timer: ReturnType<typeof setInterval> | undefined;
  #isPaused = true;

  /**
   * Creates a tracker that checks deadlines every `sweepMs` milliseconds. If a deadline's `onDeadline`
   * callback throws, `onFault` receives the exception, and the other deadlines are still checked.
   */
  constructor(
    private readonly options: { sweepMs: number; now: () => number; onFault?: (error: unknown) => void },
  ) {
    this.#sweptMs = options.now();
    this.#nowMs = this.#sweptMs + options.sweepMs;
  }

  /** Clock for setting deadlines, monotonic milliseconds. It runs one sweep interval ahead, so that no deadline fires early. */
  get nowMs(): number {
    if (this.#isPaused) this.#resume();
    return this.#nowMs;
  }

  add(watched: Watched): void {
    if (this.#isPaused) this.#resume();
    this.#watched.add(watched);
  }

  remove(watched: Watched): void {
    this.#watched.delete(watched);
  }

  sweep(): void {
    const { sweepMs, now } = this.options;
    const sweptMs = now();
    const passedMs = this.#nowMs - sweepMs;
    const untilMs = passedMs + Math.min(sweptMs - this.#sweptMs, MAX_PERIODS * sweepMs);
    this.#sweptMs = sweptMs;
    this.#nowMs = untilMs + sweepMs;
    for (const watched of this.#watched) {
      if (watched.deadlineMs > untilMs) continue;
      try {
        watched.onDeadline();
      } catch (error) {
        if (!this.options.onFault) throw error;
        this.options.onFault(error);
      }
    }
  }

  stop(): void {
    clearInterval(this.#timer);
    this.#isPaused = false;
  }

  #resume(): void {
    const resumedMs = this.options.now();
    this.#nowMs += resumedMs - this.#sweptMs;
    this.#sweptMs = resumedMs;
    this.#isPaused = false;
    this.#timer = setInterval(() => {
      this.sweep();
      if (this.#watched.size > 0) return;
      clearInterval(this.#timer);
      this.#isPaused = true;
    }, this.options.sweepMs);
  }
}

/** Reports whether a promise resolves within `ms` milliseconds. Rejects if the promise rejects in this time. */
export async function isWithin(promise: Promise<unknown>, ms: number): Promise<boolean> {
  if (ms <= 0) return false;
  const late = Promise.withResolvers<boolean>();
  const timer = setTimeout(() => late.resolve(false), ms);
  try {
    return await Promise.race([promise.then(() => true), late.promise]);
  } finally {
    clearTimeout(timer);
  }
}
