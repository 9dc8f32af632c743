/**
 * The order in which a node's catch-ups use its link and disk: shortest remaining first, with preemption. Each asks for its turn after
 * each batch of blocks, so one that yields only pauses.
 *
 * @module
 */

/** Remainder up to which a catch-up never waits, bytes. A pause would only add to its last passes. */
const SMALL_BYTES = 4 << 20;
/** Time without a question after which a catch-up no longer holds up others, because its mirror may hang; milliseconds. */
const STALLED_MS = 2_000;
/** In each period, the catch-up that has waited longest runs for a slice, so that none starves; milliseconds. */
const [PERIOD_MS, SLICE_MS] = [5_000, 1_000];

/** Decides which catch-ups may send. All times are of a monotonic clock, in milliseconds. */
export class ResyncOrder {
  readonly #entries = new Map<string, { leftBytes: number; askedMs: number; ranMs: number }>();
  #slice = { id: "", startMs: -Infinity };

  /** Reports whether the catch-up of the copy `id` may send its next batch. If not, it must ask again within a second. */
  maySend(id: string, { leftBytes, nowMs }: { leftBytes: number; nowMs: number }): boolean {
    const own = { leftBytes, askedMs: nowMs, ranMs: this.#entries.get(id)?.ranMs ?? nowMs };
    this.#entries.set(id, own);
    const active = [...this.#entries.values()].filter(({ askedMs }) => nowMs - askedMs < STALLED_MS);
    const isShortest = active.reduce((a, b) => b.leftBytes < a.leftBytes ? b : a) === own;
    const isStarving = nowMs - own.ranMs >= PERIOD_MS - SLICE_MS &&
      active.every(({ ranMs }) => ranMs >= own.ranMs);
    if (isStarving && nowMs - this.#slice.startMs >= PERIOD_MS) this.#slice = { id, startMs: nowMs };
    const hasSlice = this.#slice.id === id && nowMs - this.#slice.startMs < SLICE_MS;
    if (!isShortest && !hasSlice && leftBytes > SMALL_BYTES) return false;
    own.ranMs = nowMs;
    return true;
  }

  /** Forgets a catch-up that has completed or failed. */
  end(id: string): void {
    this.#entries.delete(id);
  }
}
