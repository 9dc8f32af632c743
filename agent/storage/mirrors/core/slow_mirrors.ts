/**
 * Decides which mirrors of a volume are too slow for its writes, and when one that was dropped for that reason is
 * resynced. Times are monotonic, in milliseconds.
 *
 * @module
 */
import { backoffMs } from "../../../../runtime/lib/backoff.ts";
import type { Lag } from "../../../../runtime/mirror/contract.ts";

/** A mirror is slow once it has lagged in `STRIKES` probes within `WINDOW_MS`, or its link is saturated. */
const [STRIKES, WINDOW_MS] = [3, 10_000];
/** How long an in-sync mirror is reported as slow after it last was, so that the report does not flap. */
export const REPORT_MS = 60_000;
/** Delay before a slow mirror is resynced. It grows with each drop and each failed resync, which both cost a pause. */
export const RESYNC_BACKOFF = { firstMs: 30_000, maxMs: 600_000 };
/** Time without a drop or a failed resync after which the delay starts over. */
export const FORGET_MS = 1_800_000;

interface History {
  strikesMs: number[];
  slowMs: number;
  /** The number of drops and failed resyncs, and the time of the latest one. */
  setbacks: number;
  setbackMs: number;
  resyncMs: number;
}

/** The recent slowness of a volume's mirrors, by copy id. */
export class SlowMirrors {
  readonly #histories = new Map<string, History>();

  /** Records the result of one probe of all in-sync mirrors. */
  observe(lags: readonly Lag[], nowMs: number): void {
    for (const [id, { strikesMs, setbackMs }] of this.#histories) {
      if (nowMs - Math.max(setbackMs, ...strikesMs) > FORGET_MS) this.#histories.delete(id);
    }
    for (const { id, isSaturated } of lags) {
      const history = this.#historyOf(id);
      history.strikesMs = [...history.strikesMs.filter((atMs) => nowMs - atMs < WINDOW_MS), nowMs].slice(
        -STRIKES,
      );
      if (isSaturated || history.strikesMs.length === STRIKES) history.slowMs = nowMs;
    }
  }

  /**
   * Returns the slow mirrors among those in sync that the volume can do without. One mirror always stays, so that
   * the volume can fail over. If all mirrors are slow, the cause is probably the primary's own link, and all stay.
   */
  dispensable(
    inSync: readonly string[],
    { minCopies, nowMs }: { minCopies: number; nowMs: number },
  ): string[] {
    const slow = inSync.filter((id) => nowMs - (this.#histories.get(id)?.slowMs ?? -Infinity) < WINDOW_MS);
    return slow.length === inSync.length ? [] : slow.slice(0, Math.max(0, inSync.length + 1 - minCopies));
  }

  /** Postpones the resync of a mirror that is being dropped for its slowness. */
  dropped(id: string, nowMs: number): void {
    const history = this.#historyOf(id);
    if (nowMs - history.setbackMs > FORGET_MS) history.setbacks = 0;
    history.resyncMs = nowMs + backoffMs(history.setbacks++, RESYNC_BACKOFF);
    history.setbackMs = nowMs;
    history.slowMs = -Infinity;
    history.strikesMs = [];
  }

  /** Postpones the next resync of a mirror, if it was recently dropped for its slowness. */
  resyncFailed(id: string, nowMs: number): void {
    if (nowMs - (this.#histories.get(id)?.setbackMs ?? -Infinity) <= FORGET_MS) this.dropped(id, nowMs);
  }

  /** Lets all mirrors resync now, because the volume needs them or a command waits for them. */
  hurry(): void {
    for (const history of this.#histories.values()) history.resyncMs = -Infinity;
  }

  /** Returns whether an in-sync mirror has recently delayed writes, or whether another one must not resync yet. */
  isSlow({ id, isInSync }: { id: string; isInSync: boolean }, nowMs: number): boolean {
    const history = this.#histories.get(id);
    return history !== undefined && nowMs < (isInSync ? history.slowMs + REPORT_MS : history.resyncMs);
  }

  #historyOf(id: string): History {
    const blank = {
      strikesMs: [],
      slowMs: -Infinity,
      setbacks: 0,
      setbackMs: -Infinity,
      resyncMs: -Infinity,
    };
    return this.#histories.getOrInsert(id, blank);
  }
}
