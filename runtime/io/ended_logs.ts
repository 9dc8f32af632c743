import { diskLevelOf } from "../kernel/disk_level.ts";
import type { ContainerLog, FoundLog } from "../engine.ts";
import { ignoreMissing, unlessMissing } from "../lib/files.ts";
import { KeyedLock } from "../lib/locks.ts";
import { errorFromIo, makePrivateDirectory, namesIn } from "./io_error.ts";
import { basePathOf, createdMsOf, LogFile, timesPathOf } from "./log_file.ts";
import { formatLogOwner, type LogLimits, type LogOwner, parseLogOwner } from "../contract/logs.ts";
import { logBudget, MAX_ENDED_LOGS, planRetention, type RetentionLimits } from "./log_retention.ts";

/**
 * File name of a removed container's log: `ID@REMOVED_MS@OWNER.log`. The metadata is in the name, so that one
 * rename stores it atomically, even on a full disk.
 */
const FILE_NAME = /^([^@]+)@(\d+)@(.*)\.log$/;
const BLOCK_BYTES = 512;
/**
 * Extra bytes to trim from a log, because the file system frees only whole blocks. If fewer bytes than this
 * would remain, the log is deleted instead.
 */
const TRIM_MARGIN_BYTES = 32 << 10;

interface KeptLog extends ContainerLog {
  removedMs: number;
  /**
   * Disk space in bytes of the log and its two metadata files, which store the offset of the first untrimmed
   * byte and the timestamps of the lines.
   */
  bytes: number;
  /**
   * The open log, set on first use. All readers share this object, so that they notice when the log is
   * trimmed.
   */
  file?: LogFile;
}

/**
 * Retains the logs of removed containers, within the limits of `log_retention.ts`. Scans the log directory
 * only at startup.
 */
export class EndedLogs {
  readonly #dir: string;
  readonly #logLimits: LogLimits;
  readonly #limits: Partial<RetentionLimits>;
  readonly #logs = new Set<KeptLog>();
  /** Serializes file operations per container id. */
  readonly #locks = new KeyedLock();

  constructor(dir: string, options: { logLimits: LogLimits; limits?: Partial<RetentionLimits> }) {
    this.#dir = dir;
    this.#logLimits = options.logLimits;
    this.#limits = options.limits ?? {};
  }

  /**
   * Creates the directory of retained logs, indexes the logs in it, and deletes stray files. Throws
   * RuntimeError.
   */
  async start(): Promise<void> {
    await makePrivateDirectory(this.#dir);
    try {
      const names = new Set(namesIn(this.#dir));
      for (const name of names) {
        const [, id, removedMs, owner] = FILE_NAME.exec(name) ?? [];
        if (id !== undefined && formatLogOwner(parseLogOwner(owner)) === owner) {
          this.#add({ id, removedMs: Number(removedMs), ...parseLogOwner(owner) });
        } else if (!/\.log\.(base|times)$/.test(name) || !names.has(name.replace(/\.\w+$/, ""))) {
          await Deno.remove(`${this.#dir}/${name}`, { recursive: true });
        }
      }
    } catch (error) {
      throw errorFromIo(error, `read the logs in "${this.#dir}"`);
    }
  }

  /** All kept logs, unordered. */
  get all(): ReadonlySet<ContainerLog> {
    return this.#logs;
  }

  /**
   * Retains the log of a removed container: moves it from `path` into the directory. Ignores a missing log, and an empty one if there is
   * an earlier log with the same id.
   */
  keep(id: string, path: string, owner: LogOwner): Promise<void> {
    return this.#locks.run(id, async () => {
      try {
        const earlier = this.#newest((log) => log.id === id);
        // If the log is empty and a log of this container is already retained, keep the retained one. This
        // happens if the agent restarts during a removal: the new agent creates an empty log although the
        // real log has already been moved.
        if ((await Deno.stat(path)).size === 0 && earlier !== undefined) return;
        const log = { id, ...owner, removedMs: Math.max(Date.now(), (earlier?.removedMs ?? 0) + 1) };
        await moveLog(path, this.#path(log));
        this.#add(log);
      } catch (error) {
        if (!(error instanceof Deno.errors.NotFound)) throw errorFromIo(error, `keep log "${path}"`);
      }
    });
  }

  /**
   * Returns the retained log of the container with this id that was removed at `removedMs`. Without
   * `removedMs`, returns the newest log for the id. Returns undefined if there is none.
   */
  find(id: string, removedMs?: number): Promise<LogFile | undefined> {
    return this.#locks.run(id, async () => {
      const log = this.#newest((log) => log.id === id && log.removedMs === (removedMs ?? log.removedMs));
      return log && await this.#open(log);
    });
  }

  /** Finds the newest retained log by container id, or else by the name of the workload or replica. */
  search(idOrName: string): FoundLog | undefined {
    const log = this.#newest(({ id }) => id === idOrName) ?? this.#newest(({ name }) => name === idOrName);
    return log && { id: log.id, endedMs: log.removedMs };
  }

  /** Deletes the retained logs for which `isUnwanted` returns true. */
  async remove(isUnwanted: (log: ContainerLog) => boolean): Promise<void> {
    for (const log of [...this.#logs].filter(isUnwanted)) await this.#shrink(log, 0);
  }

  /** Deletes or trims the logs that are too old or exceed the limits. Returns the number of deleted logs. */
  async sweep(nowMs: number): Promise<number> {
    if (this.#logs.size === 0) return 0;
    const { free } = await diskLevelOf(this.#dir);
    const logs = [...this.#logs];
    const maxBytes = logBudget(logs.reduce((sum, { bytes }) => sum + bytes, free.bytes));
    const plan = planRetention(logs, { nowMs, maxBytes, maxLogs: MAX_ENDED_LOGS, ...this.#limits });
    for (const [log, bytes] of plan) await this.#shrink(log, bytes);
    return logs.filter((log) => !this.#logs.has(log)).length;
  }

  /** Discards the oldest lines of a log, or all of it, so that it takes at most `maxBytes`. */
  #shrink(log: KeptLog, maxBytes: number): Promise<void> {
    return this.#locks.run(log.id, async () => {
      if (!this.#logs.has(log)) return;
      const path = this.#path(log);
      const keptBytes = maxBytes - diskBytes(basePathOf(path), timesPathOf(path)) - TRIM_MARGIN_BYTES;
      if (keptBytes >= TRIM_MARGIN_BYTES) {
        // If the file system cannot punch holes, the log stays too large and is deleted below.
        await this.#open(log).then((file) => file.keepLast(keptBytes)).catch(() => {});
        log.bytes = diskBytes(path, basePathOf(path), timesPathOf(path));
        if (log.bytes <= maxBytes) return;
      }
      await (log.file ?? new LogFile(path, { limits: this.#logLimits })).remove();
      this.#logs.delete(log);
    });
  }

  async #open(log: KeptLog): Promise<LogFile> {
    if (log.file !== undefined) return log.file;
    const file = new LogFile(this.#path(log), { limits: this.#logLimits });
    await file.open();
    return log.file = file;
  }

  #add(log: Omit<KeptLog, "bytes" | "createdMs">): void {
    const path = this.#path(log);
    const bytes = diskBytes(path, basePathOf(path), timesPathOf(path));
    this.#logs.add({ ...log, bytes, createdMs: createdMsOf(Deno.statSync(path)) });
  }

  #newest(matches: (log: KeptLog) => boolean): KeptLog | undefined {
    let newest: KeptLog | undefined;
    for (const log of this.#logs) if (matches(log) && log.removedMs >= (newest?.removedMs ?? 0)) newest = log;
    return newest;
  }

  #path(log: LogOwner & { id: string; removedMs: number }): string {
    return `${this.#dir}/${log.id}@${log.removedMs}@${formatLogOwner(log)}.log`;
  }
}

async function moveLog(from: string, to: string): Promise<void> {
  await Deno.rename(basePathOf(from), basePathOf(to)).catch(ignoreMissing);
  await Deno.rename(timesPathOf(from), timesPathOf(to)).catch(ignoreMissing);
  await Deno.rename(from, to);
}

/**
 * Returns the disk space in bytes that the given files occupy, ignoring missing files. Counts blocks, because
 * logs are sparse files whose length is misleading.
 */
function diskBytes(...paths: string[]): number {
  const files = paths.flatMap((path) => unlessMissing(() => Deno.statSync(path)) ?? []);
  return files.reduce((sum, { blocks, size }) => sum + (blocks === null ? size : blocks * BLOCK_BYTES), 0);
}
