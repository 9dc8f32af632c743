/**
 * Decides the order in which a node's resyncs use its network link and disk: shortest remaining first, with
 * preemption. Each resync asks for permission after every batch of blocks, so a preempted resync only pauses.
 *
 * @module
 */

/**
 * A resync with at most this many bytes left never yields to other resyncs, because a pause would only let
 * more changes accumulate just before it finishes.
 */
const SMALL_BYTES = 4 << 20;
/**
 * Resyncs take turns, and ask for permission before each batch of blocks. If a resync has not asked for this
 * many milliseconds, its mirror may be hanging, so the other resyncs stop waiting for it.
 */
const STALLED_MS = 2_000;
/**
 * Once per `PERIOD_MS`, the resync that has waited longest runs for `SLICE_MS`, so that none starves. Both
 * are in milliseconds.
 */
const [PERIOD_MS, SLICE_MS] = [5_000, 1_000];

/** Decides which resyncs may send data. All times are monotonic, in milliseconds. */
export class ResyncOrder {
  readonly #entries = new Map<string, { leftBytes: number; askedMs: number; ranMs: number }>();
  #slice = { id: "", startMs: -Infinity };

  /**
   * Returns whether the resync of the copy `id` may send its next batch. If not, it must ask again within a
   * second.
   */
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

  /** Forgets a resync that has completed or failed. */
  end(id: string): void {
    this.#entries.delete(id);
  }
}
