import type { FoundLog } from "../engine.ts";
import { ignoreMissing } from "../lib/files.ts";
import { errorFromIo, makePrivateDirectory } from "./io_error.ts";
import { basePathOf, LogFile, timesPathOf } from "./log_file.ts";
import type { LogLimits } from "./log_window.ts";

/** Retention period of a removed container's log, in milliseconds. Equal to the lifetime of a workload's tombstone. */
export const ENDED_LOG_MS = 24 * 3_600_000;
/** Maximum disk space of all kept logs, bytes; the oldest are deleted first. */
export const MAX_ENDED_LOG_BYTES = 256 << 20;
/** Maximum number of kept logs. */
export const MAX_ENDED_LOGS = 4_096;

const SUFFIX = ".log";
/**
 * Suffix of a file that maps a log name to a container: `web.name` contains the id of the last container with
 * the log name "web".
 */
const NAME_SUFFIX = ".name";
const BLOCK_BYTES = 512;

/** Limits of {@linkcode EndedLogs}. */
export interface EndedLogLimits {
  maxAgeMs: number;
  maxBytes: number;
  maxLogs: number;
}

/**
 * Retains the logs of removed containers, one per container id. Deletes a log at the end of its retention period. Deletes the
 * oldest logs earlier if the logs exceed their maximum number or total size.
 */
export class EndedLogs {
  readonly #dir: string;
  readonly #logLimits: LogLimits;
  readonly #limits: EndedLogLimits;

  constructor(dir: string, options: { logLimits: LogLimits; limits?: Partial<EndedLogLimits> }) {
    this.#dir = dir;
    this.#logLimits = options.logLimits;
    this.#limits = {
      maxAgeMs: ENDED_LOG_MS,
      maxBytes: MAX_ENDED_LOG_BYTES,
      maxLogs: MAX_ENDED_LOGS,
      ...options.limits,
    };
  }

  /** Creates the directory. Throws RuntimeError. */
  async start(): Promise<void> {
    await makePrivateDirectory(this.#dir);
  }

  /**
   * Retains the log of a removed container: moves it from `path` into the directory, and replaces an earlier log with the same id.
   * With `name`, the log can also be found by this log name. Ignores a missing log, and an empty one if there is an earlier log.
   */
  async keep(id: string, path: string, options: { name?: string } = {}): Promise<void> {
    const kept = this.#path(id);
    try {
      // With a full disk, the log is found only by its id. An error would prevent the removal of the container, which frees space.
      if (options.name !== undefined) {
        await Deno.writeTextFile(this.#namePath(options.name), id).catch(() => {});
      }
      const { size } = await Deno.stat(path);
      // An agent that restarts during a removal creates a new log although the real one is kept already.
      if (size === 0 && await Deno.stat(kept).catch(ignoreMissing) !== undefined) return;
      await Deno.rename(basePathOf(path), basePathOf(kept)).catch(ignoreMissing);
      await Deno.remove(timesPathOf(kept)).catch(ignoreMissing);
      await Deno.rename(timesPathOf(path), timesPathOf(kept)).catch(ignoreMissing);
      await Deno.rename(path, kept);
      const now = new Date();
      await Deno.utime(kept, now, now);
    } catch (error) {
      if (!(error instanceof Deno.errors.NotFound)) throw errorFromIo(error, `keep log "${path}"`);
    }
  }

  /** Returns the log of a removed container; undefined if none is kept. */
  async find(id: string): Promise<LogFile | undefined> {
    const path = this.#path(id);
    try {
      await Deno.stat(path);
    } catch (error) {
      if (error instanceof Deno.errors.NotFound) return undefined;
      throw errorFromIo(error, `read log "${path}"`);
    }
    const file = new LogFile(path, { limits: this.#logLimits });
    await file.open();
    return file;
  }

  /**
   * Finds the log of a removed container by container id or log name. If several containers had the same log name, returns the log
   * of the most recent one.
   */
  async search(idOrName: string): Promise<FoundLog | undefined> {
    const named = await Deno.readTextFile(this.#namePath(idOrName)).catch(ignoreMissing);
    for (const id of [idOrName, named]) {
      const stat = id && await Deno.stat(this.#path(id)).catch(ignoreMissing);
      if (stat) return { id: id!, endedMs: stat.mtime?.getTime() ?? 0 };
    }
  }

  /** Deletes logs that are too old or exceed the limits. Returns the number of deleted logs. */
  async sweep(nowMs: number): Promise<number> {
    const logs: { name: string; endedMs: number; bytes: number }[] = [];
    for await (const { name } of Deno.readDir(this.#dir)) {
      if (!name.endsWith(SUFFIX)) continue;
      const stat = await Deno.stat(`${this.#dir}/${name}`).catch(ignoreMissing);
      if (stat === undefined) continue;
      // Logs are sparse files, so the limit applies to their disk usage instead of their length.
      const bytes = stat.blocks === null ? stat.size : stat.blocks * BLOCK_BYTES;
      logs.push({ name, endedMs: stat.mtime?.getTime() ?? 0, bytes });
    }
    logs.sort((a, b) => b.endedMs - a.endedMs);
    let [count, bytes, removed] = [0, 0, 0];
    const { maxAgeMs, maxBytes, maxLogs } = this.#limits;
    for (const log of logs) {
      // A log that alone exceeds the limit must not displace all others.
      const canFit = log.bytes <= maxBytes;
      if (canFit) {
        count++;
        bytes += log.bytes;
      }
      if (canFit && nowMs - log.endedMs <= maxAgeMs && bytes <= maxBytes && count <= maxLogs) continue;
      const path = `${this.#dir}/${log.name}`;
      for (const each of [path, basePathOf(path), timesPathOf(path)]) {
        await Deno.remove(each).catch(ignoreMissing);
      }
      removed++;
    }
    await this.#sweepNames();
    return removed;
  }

  /** Deletes the name files (see {@linkcode NAME_SUFFIX}) whose log no longer exists. */
  async #sweepNames(): Promise<void> {
    for await (const { name } of Deno.readDir(this.#dir)) {
      if (!name.endsWith(NAME_SUFFIX)) continue;
      if (await this.search(name.slice(0, -NAME_SUFFIX.length)) !== undefined) continue;
      await Deno.remove(`${this.#dir}/${name}`).catch(ignoreMissing);
    }
  }

  #namePath(name: string): string {
    return `${this.#dir}/${name}${NAME_SUFFIX}`;
  }

  #path(id: string): string {
    return `${this.#dir}/${id}${SUFFIX}`;
  }
}
