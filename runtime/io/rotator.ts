import { RuntimeError } from "../lib/errors.ts";
import type { Log } from "../lib/log.ts";
import { repeat } from "../lib/repeat.ts";
import type { LogFile } from "./log_file.ts";

/**
 * How often to check the sizes of all logs, in milliseconds. A check takes one stat per log, whereas inotify
 * would wake the agent for every line. A log may exceed its limit by the data written during one interval.
 */
const ROTATION_INTERVAL_MS = 2_000;
/**
 * The shorter check interval that applies just after a log was trimmed, in milliseconds. A program that
 * floods its log could write gigabytes during the normal interval.
 */
const FLOOD_INTERVAL_MS = 100;

/** Statistics of log trimming since the agent's start. */
export interface RotationStats {
  trims: number;
  /** Number of discarded bytes. */
  trimmedBytes: number;
  failures: number;
}

/** Trims all logs of a node that exceed their limits, one at a time. */
export class LogRotator {
  readonly stats: RotationStats = { trims: 0, trimmedBytes: 0, failures: 0 };
  readonly #files: () => Iterable<LogFile>;
  readonly #log: Log;
  readonly #intervalMs: number;
  readonly #failing = new WeakSet<LogFile>();

  constructor(options: { files: () => Iterable<LogFile>; log: Log; intervalMs?: number }) {
    this.#files = options.files;
    this.#log = options.log;
    this.#intervalMs = options.intervalMs ?? ROTATION_INTERVAL_MS;
  }

  /** Periodically trims the logs that exceed their limits, until `signal` aborts. */
  run(signal: AbortSignal): Promise<void> {
    let trimmedAtMs = -Infinity;
    const everyMs = () => {
      const isFlooded = performance.now() - trimmedAtMs < this.#intervalMs;
      return Math.min(this.#intervalMs, isFlooded ? FLOOD_INTERVAL_MS : Infinity);
    };
    return repeat(async () => {
      const { trims } = this.stats;
      await this.rotate(signal);
      if (this.stats.trims > trims) trimmedAtMs = performance.now();
    }, { everyMs, startsNow: true, signal }).ended;
  }

  /**
   * Trims every log that exceeds its limits. A failure does not affect other logs. Repeated failures of the same log are logged
   * only once.
   */
  async rotate(signal?: AbortSignal): Promise<void> {
    for (const file of [...this.#files()]) {
      if (signal?.aborted) return;
      if (file.removed) continue;
      try {
        const bytes = await file.trim();
        this.#failing.delete(file);
        if (bytes === 0) continue;
        this.stats.trims++;
        this.stats.trimmedBytes += bytes;
        this.#log.debug("trimmed a log", { path: file.path, bytes });
      } catch (error) {
        // The agent or another program has removed the log in the meantime.
        if (file.removed || (error instanceof RuntimeError && error.code === "not-found")) continue;
        this.stats.failures++;
        if (this.#failing.has(file)) continue;
        this.#failing.add(file);
        this.#log.error("cannot trim a log", { path: file.path, error: String(error) });
      }
    }
  }
}
