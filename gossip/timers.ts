import { elementAt } from "../runtime/lib/elements.ts";

/** Handle of a scheduled callback. */
export interface Timer {
  readonly atMs: number;
  /** Cancels the timer. Has no effect after the callback has run. */
  cancel(): void;
}

/** Compaction threshold: cancelled timers are removed when they exceed half of all entries by more than this number. */
const SPARE_CANCELLED = 16;

class Entry implements Timer {
  readonly atMs: number;
  readonly order: number;
  /** The callback; undefined once it has run or was cancelled, so that its memory can be released. */
  run: (() => void) | undefined;
  readonly #onCancel: () => void;

  constructor(options: { atMs: number; order: number; run: () => void; onCancel: () => void }) {
    this.atMs = options.atMs;
    this.order = options.order;
    this.run = options.run;
    this.#onCancel = options.onCancel;
  }

  cancel(): void {
    if (this.run === undefined) return;
    this.run = undefined;
    this.#onCancel();
  }
}

/**
 * Timer queue of a gossip node, as a binary heap. The driver reads the next deadline and runs expired timers. Timers with the same
 * deadline run in the order in which they were set. Cancelled timers are removed in batches, because thousands can be cancelled at
 * once when a partition heals.
 */
export class TimerHeap {
  #entries: Entry[] = [];
  readonly #onCancel = () => this.#oneCancelled();
  #order = 0;
  #cancelled = 0;

  /** Deadline of the next timer; undefined if none is set. */
  get nextMs(): number | undefined {
    while (this.#entries.length > 0 && this.#entries[0]?.run === undefined) this.#pop();
    return this.#entries[0]?.atMs;
  }

  /** Number of entries: active timers and some cancelled ones. */
  get size(): number {
    return this.#entries.length;
  }

  /** Schedules `run` for the time `atMs`. */
  set(atMs: number, run: () => void): Timer {
    const entry = new Entry({ atMs, order: this.#order++, run, onCancel: this.#onCancel });
    const entries = this.#entries;
    let i = entries.length;
    while (i > 0) {
      const parent = entries[(i - 1) >> 1];
      if (parent === undefined || !isBefore(entry, parent)) break;
      entries[i] = parent;
      i = (i - 1) >> 1;
    }
    entries[i] = entry;
    return entry;
  }

  /** Runs all timers with a deadline up to `nowMs`, including those that the callbacks set. */
  run(nowMs: number): void {
    while (this.#entries[0] !== undefined && this.#entries[0].atMs <= nowMs) this.#pop()?.();
  }

  /** Removes the earliest timer. Returns its callback, or undefined if the timer was cancelled. */
  #pop(): (() => void) | undefined {
    const first = elementAt(this.#entries, 0);
    const { run } = first;
    if (run === undefined) this.#cancelled--;
    first.run = undefined;
    const last = this.#entries.pop();
    if (last !== undefined && last !== first) this.#sink(0, last);
    return run;
  }

  #oneCancelled(): void {
    if (++this.#cancelled <= this.#entries.length / 2 + SPARE_CANCELLED) return;
    this.#entries = this.#entries.filter(({ run }) => run !== undefined);
    this.#cancelled = 0;
    for (let i = (this.size >> 1) - 1; i >= 0; i--) this.#sink(i, elementAt(this.#entries, i));
  }

  /** Inserts an entry at the free index `i`, and moves it down until the heap order is restored. */
  #sink(i: number, entry: Entry): void {
    const entries = this.#entries;
    for (;;) {
      const left = entries[2 * i + 1], right = entries[2 * i + 2];
      const child = left && right && isBefore(right, left) ? right : left;
      if (child === undefined || !isBefore(child, entry)) break;
      entries[i] = child;
      i = 2 * i + (child === left ? 1 : 2);
    }
    entries[i] = entry;
  }
}

/** Timers with the same deadline run in the order in which they were set. */
function isBefore(a: Entry, b: Entry): boolean {
  return a.atMs < b.atMs || (a.atMs === b.atMs && a.order < b.order);
}
