import { AbortScope, sleep } from "../../lib/async.ts";

/**
 * A flush of a volume that takes at most this long is short enough to run while the workloads are paused for
 * a snapshot, in milliseconds. Once flushes are this short, they are repeated at this interval until the
 * workloads are paused.
 */
const SHORT_MS = 200;
/**
 * Before a snapshot, the volume is flushed repeatedly so that the last flush is short. If a flush takes at
 * least this fraction of the previous flush's duration, the flushes are no longer getting shorter, and the
 * repetition stops.
 */
const USELESS_SHARE = 0.75;
/**
 * Limits for the last flush before a snapshot, during which the workloads are paused. The flush is abandoned
 * once it has exceeded both this time in milliseconds and this amount in bytes.
 */
const [PAUSED_MS, PAUSED_BYTES] = [500, 1 << 20];
const POLL_MS = 20;

/** A mounted file system that can be flushed. The calls reject as soon as their signal aborts. */
export interface Flushable {
  /** Writes all dirty pages of the page cache. */
  flush(signal: AbortSignal): Promise<void>;
  /** Commits the file system's journal, without flushing file data. */
  commit(signal: AbortSignal): Promise<void>;
  writtenBytes(): number;
}

/**
 * Flushes a volume's dirty pages repeatedly before a snapshot, while the workloads still run. Little is then
 * left to flush while the workloads are paused, so the pause is short even with a large page cache.
 */
export class WriteBack {
  readonly #volume: Flushable;
  readonly #finishing = new AbortController();
  /** Start time of the latest completed flush, in milliseconds since the epoch. */
  #flushedAtMs = 0;

  constructor(volume: Flushable) {
    this.#volume = volume;
  }

  /**
   * Flushes the volume's dirty data repeatedly, until a flush is quick, or is not much quicker than the
   * previous one.
   */
  async converge(signal: AbortSignal): Promise<void> {
    for (let formerMs = Infinity;;) {
      const tookMs = await this.#round(signal);
      if (tookMs <= SHORT_MS || tookMs >= USELESS_SHARE * formerMs) return;
      formerMs = tookMs;
    }
  }

  /** Keeps flushing the file system's dirty data periodically, until {@linkcode finish} is called. */
  async keepUp(signal: AbortSignal): Promise<void> {
    using scope = new AbortScope([signal, this.#finishing.signal]);
    try {
      for (;;) {
        await sleep(SHORT_MS, scope.signal);
        await this.#round(scope.signal);
      }
    } catch (error) {
      if (!this.#finishing.signal.aborted) throw error;
    }
  }

  /**
   * Flushes the remaining data while the writers are paused. Returns undefined on success. If there is too
   * much data, gives up and returns the time from which unsynced writes may be missing, in milliseconds since
   * the epoch.
   */
  async finish(signal: AbortSignal): Promise<number | undefined> {
    this.#finishing.abort();
    const decided = new AbortController();
    using scope = new AbortScope([signal, decided.signal]);
    const isFlushed = await Promise.race([
      this.#exceedsLimits(scope.signal).then(() => false),
      this.#volume.flush(scope.signal).then(() => true),
    ]).finally(() => decided.abort());
    if (isFlushed) return undefined;
    // Commit the file system's journal. fdatasync(2) does not write a file's timestamps, and a backup needs
    // them to detect changed files.
    await this.#volume.commit(signal);
    return this.#flushedAtMs;
  }

  /** Flushes the volume's cached writes once, and returns how long that took, in milliseconds. */
  async #round(signal: AbortSignal): Promise<number> {
    const atMs = Date.now();
    const beganMs = performance.now();
    await this.#volume.flush(signal);
    this.#flushedAtMs = atMs;
    return performance.now() - beganMs;
  }

  async #exceedsLimits(signal: AbortSignal): Promise<void> {
    const limitBytes = this.#volume.writtenBytes() + PAUSED_BYTES;
    await sleep(PAUSED_MS, signal);
    while (this.#volume.writtenBytes() <= limitBytes) await sleep(POLL_MS, signal);
  }
}
