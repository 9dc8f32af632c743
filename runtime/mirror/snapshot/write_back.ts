import { AbortScope, sleep } from "../../lib/async.ts";

/** Duration of a flush that is short enough for a pause, and the interval of further ones until then; milliseconds. */
const SHORT_MS = 200;
/** Share of the previous flush's duration from which on more rounds are of no use. */
const USELESS_SHARE = 0.75;
/** The flush in the pause is given up when it has exceeded both this time in milliseconds, and this amount in bytes. */
const [PAUSED_MS, PAUSED_BYTES] = [500, 1 << 20];
const POLL_MS = 20;

/** A mounted file system. Its calls reject as soon as their signal aborts. */
export interface Flushable {
  /** Writes all that is in the page cache. */
  flush(signal: AbortSignal): Promise<void>;
  /** Commits the journal only. */
  commit(signal: AbortSignal): Promise<void>;
  writtenBytes(): number;
}

/** Empties the page cache for a snapshot in rounds, as a live migration copies memory, so that the pause does not grow with it. */
export class WriteBack {
  readonly #volume: Flushable;
  readonly #finishing = new AbortController();
  /** Start of the latest complete flush, milliseconds since the epoch. */
  #flushedAtMs = 0;

  constructor(volume: Flushable) {
    this.#volume = volume;
  }

  /** Flushes until a round is short, or no longer gains on the writers. */
  async converge(signal: AbortSignal): Promise<void> {
    for (let formerMs = Infinity;;) {
      const tookMs = await this.#round(signal);
      if (tookMs <= SHORT_MS || tookMs >= USELESS_SHARE * formerMs) return;
      formerMs = tookMs;
    }
  }

  /** Keeps flushing until {@linkcode finish} begins. */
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

  /** Flushes the rest, while the writers are paused. If that is too much, returns since when unsynced writes can be missing, milliseconds since the epoch. */
  async finish(signal: AbortSignal): Promise<number | undefined> {
    this.#finishing.abort();
    const decided = new AbortController();
    using scope = new AbortScope([signal, decided.signal]);
    const isFlushed = await Promise.race([
      this.#exceedsLimits(scope.signal).then(() => false),
      this.#volume.flush(scope.signal).then(() => true),
    ]).finally(() => decided.abort());
    if (isFlushed) return undefined;
    // fdatasync(2) does not write the times of a file, by which a backup finds its changes.
    await this.#volume.commit(signal);
    return this.#flushedAtMs;
  }

  /** Returns its duration, milliseconds. */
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
