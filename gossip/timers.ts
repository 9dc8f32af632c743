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
  // Deadlines of the timers. The heap is stored as three parallel arrays, so that comparing deadlines reads
  // contiguous memory.
  readonly #times: number[] = [];
  readonly #orders: number[] = [];
  readonly #entries: Entry[] = [];
  readonly #onCancel = () => this.#oneCancelled();
  #order = 0;
  #cancelled = 0;

  /** Deadline of the next timer; undefined if none is set. */
  get nextMs(): number | undefined {
    const entries = this.#entries;
    while (entries.length > 0 && entries[0]?.run === undefined) this.#pop();
    return entries.length > 0 ? this.#times[0] : undefined;
  }

  /** Number of entries: active timers and some cancelled ones. */
  get size(): number {
    return this.#entries.length;
  }

  /** Schedules `run` for the time `atMs`. */
  set(atMs: number, run: () => void): Timer {
    const order = this.#order++;
    const entry = new Entry({ atMs, order, run, onCancel: this.#onCancel });
    const times = this.#times;
    let i = times.length;
    times.push(atMs);
    this.#orders.push(order);
    this.#entries.push(entry);
    while (i > 0) {
      const parent = (i - 1) >> 1;
      // `<=` instead of `<`, so that timers with the same deadline run in the order in which they were set.
      if ((times[parent] ?? Infinity) <= atMs) break;
      this.#move(parent, i);
      i = parent;
    }
    this.#place(i, entry);
    return entry;
  }

  /** Runs all timers with a deadline up to `nowMs`, including those that the callbacks set. */
  run(nowMs: number): void {
    while (this.#entries.length > 0 && (this.#times[0] ?? Infinity) <= nowMs) this.#pop()?.();
  }

  /** Removes the earliest timer. Returns its callback, or undefined if the timer was cancelled. */
  #pop(): (() => void) | undefined {
    const first = elementAt(this.#entries, 0);
    const { run } = first;
    if (run === undefined) this.#cancelled--;
    first.run = undefined;
    this.#times.pop();
    this.#orders.pop();
    const last = this.#entries.pop()!;
    if (this.#entries.length > 0) this.#sink(0, last);
    return run;
  }

  #oneCancelled(): void {
    if (++this.#cancelled <= this.#entries.length / 2 + SPARE_CANCELLED) return;
    let kept = 0;
    for (let i = 0; i < this.#entries.length; i++) {
      if (this.#entries[i]?.run !== undefined) this.#move(i, kept++);
    }
    this.#times.length = this.#orders.length = this.#entries.length = kept;
    this.#cancelled = 0;
    for (let i = (kept >> 1) - 1; i >= 0; i--) this.#sink(i, elementAt(this.#entries, i));
  }

  /** Inserts an entry at the free index `i`, and moves it down until the heap order is restored. */
  #sink(i: number, entry: Entry): void {
    const times = this.#times;
    const orders = this.#orders;
    const { atMs, order } = entry;
    const size = times.length;
    for (;;) {
      let child = 2 * i + 1;
      if (child >= size) break;
      if (this.#isBefore(child + 1, times[child] ?? Infinity, orders[child] ?? Infinity)) child++;
      if (!this.#isBefore(child, atMs, order)) break;
      this.#move(child, i);
      i = child;
    }
    this.#place(i, entry);
  }

  /** Reports whether the heap has a timer at `i` that runs before one with this time and order. */
  #isBefore(i: number, atMs: number, order: number): boolean {
    const timeMs = this.#times[i];
    return timeMs !== undefined &&
      (timeMs < atMs || (timeMs === atMs && (this.#orders[i] ?? Infinity) < order));
  }

  #place(i: number, entry: Entry): void {
    this.#times[i] = entry.atMs;
    this.#orders[i] = entry.order;
    this.#entries[i] = entry;
  }

  #move(from: number, to: number): void {
    this.#times[to] = this.#times[from] ?? Infinity;
    this.#orders[to] = this.#orders[from] ?? Infinity;
    this.#entries[to] = elementAt(this.#entries, from);
  }
}
