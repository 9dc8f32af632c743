import { INITIAL_WINDOW_BYTES } from "./frames.ts";

/** Maximum flow-control window of a stream, in bytes. It limits how much data the peer may send before the receiver has read it. */
export const MAX_WINDOW_BYTES = 4 * 1024 * 1024;
/**
 * Maximum total growth of all flow-control windows of a worker beyond their initial size, in bytes. At the
 * limit, no window grows further.
 */
export const MAX_GROWTH_BYTES = 64 * 1024 * 1024;
/** A flow-control window grows if the reader consumes half of it in less than this many round-trip times. */
const TIGHT_ROUND_TRIPS = 2;

/** Budget for the growth of all flow-control windows of a worker. */
export class WindowBudget {
  leftBytes = MAX_GROWTH_BYTES;
}

/** Flow-control window for received data of a stream. Grows if the reader keeps up and the window limits the throughput. */
export class ReceiveWindow {
  /** Bytes that the peer may currently send. */
  #credit = INITIAL_WINDOW_BYTES;
  /** Bytes consumed since the last window update. */
  #consumed = 0;
  #bytes = INITIAL_WINDOW_BYTES;
  #updatedMs: number;

  constructor(private readonly budget: WindowBudget, nowMs: number) {
    this.#updatedMs = nowMs;
  }

  /** Whether the stream's flow-control window is larger than its initial size. */
  get hasGrown(): boolean {
    return this.#bytes > INITIAL_WINDOW_BYTES;
  }

  /**
   * Counts received data against the stream's flow-control window. Returns false if the data exceeds the
   * window.
   */
  take(bytes: number): boolean {
    this.#credit -= bytes;
    return this.#credit >= 0;
  }

  /**
   * Records that the stream's reader has consumed `bytes` bytes. Returns the number of bytes to announce in a
   * flow-control window update, or 0 if no update is due. `isEmpty` says whether the reader has consumed all
   * received data.
   */
  consume(bytes: number, isEmpty: boolean, timing: { now: () => number; roundTripMs: number }): number {
    this.#consumed += bytes;
    if (this.#consumed < this.#bytes / 2) return 0;
    const nowMs = timing.now();
    const isTight = isEmpty && nowMs - this.#updatedMs < TIGHT_ROUND_TRIPS * timing.roundTripMs;
    this.#updatedMs = nowMs;
    const raise = this.#consumed + (isTight ? this.#grow() : 0);
    this.#consumed = 0;
    this.#credit += raise;
    return raise;
  }

  /**
   * Shrinks this flow-control window to its initial size, and gives the freed bytes back to the shared memory
   * budget.
   */
  close(): void {
    this.budget.leftBytes += this.#bytes - INITIAL_WINDOW_BYTES;
    this.#bytes = INITIAL_WINDOW_BYTES;
  }

  #grow(): number {
    const growth = Math.min(this.#bytes, MAX_WINDOW_BYTES - this.#bytes, this.budget.leftBytes);
    this.budget.leftBytes -= growth;
    this.#bytes += growth;
    return growth;
  }
}
