import type { LogLimits } from "../contract/logs.ts";
import { AbortScope } from "../lib/async.ts";
import { cannot, isDiskFull } from "../lib/errors.ts";
import { ignoreMissing, writeAtomically } from "../lib/files.ts";
import type { Log } from "../lib/log.ts";
import { FileChanges } from "./file_changes.ts";
import { errorFromIo } from "./io_error.ts";
import { capacityOf, decodeBase, encodeBase, MAX_UNCUT_LINE_BYTES, trimTarget } from "./log_window.ts";

const SCAN_BLOCK_BYTES = 64 << 10;
const NEWLINE = 10;

/**
 * A container's log file, to which the shim appends. Trimming frees old data by punching a hole at the start of the file. The
 * remaining data starts at the offset `base`. It is never copied, so its offsets do not change and no line is lost or duplicated.
 *
 * Trimming first stores the new base offset, then punches the hole. After a crash between these steps, `open` punches the hole.
 */
export class LogFile {
  readonly path: string;
  readonly basePath: string;
  readonly changes: FileChanges;
  readonly #limits: LogLimits;
  readonly #storage: LogStorage;
  readonly #times: LogTimes;
  #base = 0;
  #freed = 0;
  #removed = false;
  #createdMs = 0;

  constructor(path: string, options: { limits: LogLimits; storage?: LogStorage }) {
    this.path = path;
    this.basePath = basePathOf(path);
    this.changes = new FileChanges(path);
    this.#limits = options.limits;
    this.#times = new LogTimes(timesPathOf(path));
    this.#storage = options.storage ?? new FileLogStorage(path, this.basePath);
  }

  /** Offset of the first byte that has not been trimmed. */
  get base(): number {
    return this.#base;
  }

  /**
   * When the log was created, in milliseconds since the epoch; see {@linkcode createdMsOf}. Zero before
   * {@linkcode open}.
   */
  get createdMs(): number {
    return this.#createdMs;
  }

  /** Whether the log was deleted with {@linkcode remove}. */
  get removed(): boolean {
    return this.#removed;
  }

  /**
   * Creates the log's files if they are missing, and reads the offset of the log's first untrimmed byte.
   * Throws RuntimeError.
   */
  async open(): Promise<void> {
    try {
      using file = await Deno.open(this.path, { write: true, create: true, mode: 0o600 });
      const stat = await file.stat();
      const { size } = stat;
      this.#createdMs = createdMsOf(stat);
      const stored = await this.#storage.readBase();
      this.#base = stored !== undefined && stored <= size ? stored : await this.#findBase(size);
      if (stored !== this.#base) await this.#storage.writeBase(this.#base);
    } catch (error) {
      throw errorFromIo(error, `open log "${this.path}"`);
    }
    // Record the log's current length and modification time, so that the lines that were written while the
    // agent was not running get a timestamp.
    await this.mark();
    // Free the disk space before the log's first valid byte (`#base`), in case the agent was interrupted
    // while it trimmed the log.
    if (this.#base > 0) await this.#storage.punch(0, this.#base);
    this.#freed = this.#base;
  }

  /** Returns the length of the log in bytes, including trimmed data. */
  size(): number {
    return this.newest().offset;
  }

  /** Returns the offset of the log's end and the time of the last write. */
  newest(): LogMark {
    try {
      // Use a synchronous stat. An asynchronous one takes ten times the CPU time, and log rotation calls this
      // regularly for every log.
      const { size, mtime } = Deno.statSync(this.path);
      return { offset: size, atMs: mtime?.getTime() ?? 0 };
    } catch (error) {
      throw errorFromIo(error, `read log "${this.path}"`);
    }
  }

  /**
   * Returns the current end offset of the log and the time of the last write. If the log has grown, also
   * stores this pair on disk. The timestamps of log lines are derived from the stored pairs, because adding a
   * time to each line would need a program between the container and its log file.
   */
  async mark(): Promise<LogMark> {
    const newest = this.newest();
    await this.#times.add(newest, this.#base).catch(() => {}); // on a full disk, the timestamps of lines just become less exact
    return newest;
  }

  /**
   * Returns the log's time marks, sorted by offset. Each mark says by what time the log had reached an
   * offset.
   */
  async marks(): Promise<LogMark[]> {
    const newest = await this.mark();
    const marks = await this.#times.read().catch(() => []);
    return (marks.at(-1)?.offset ?? 0) < newest.offset ? [...marks, newest] : marks;
  }

  /** Trims the log if it exceeds its limits. Returns the number of discarded bytes. */
  async trim(): Promise<number> {
    const { offset: size } = await this.mark();
    if (size < this.#base) {
      // Another program has truncated the log file, so reset the offset of its first valid byte to zero.
      await this.#storage.writeBase(0);
      this.#base = this.#freed = 0;
      return 0;
    }
    return await this.#trimTo(trimTarget(this.#base, size, this.#limits), size);
  }

  /** Discards all but the lines in the last `bytes` bytes. */
  async keepLast(bytes: number): Promise<void> {
    const size = this.size();
    await this.#trimTo(size - bytes > this.#base ? size - bytes : undefined, size);
  }

  /** Discards the lines before `target`, and completes an earlier trim. Returns the number of discarded bytes. */
  async #trimTo(target: number | undefined, size: number): Promise<number> {
    const before = this.#base;
    if (target !== undefined) {
      const cut = await this.#lineStart(target, size);
      await this.#storage.writeBase(cut);
      // Advance `base`, the offset of the first kept byte, before the old data is freed. Readers check `base`
      // after each read to find out whether they may have read zeros from the freed range.
      this.#base = cut;
    }
    if (this.#freed < this.#base) {
      await this.#storage.punch(this.#freed, this.#base);
      this.#freed = this.#base;
    }
    return this.#base - before;
  }

  /** Deletes the log's files, and ends the readers that follow the log. */
  async remove(): Promise<void> {
    this.#removed = true;
    this.changes.notify();
    for (const path of [this.path, this.basePath, this.#times.path]) {
      try {
        await Deno.remove(path);
      } catch (error) {
        if (!(error instanceof Deno.errors.NotFound)) throw errorFromIo(error, `remove log "${path}"`);
      }
    }
  }

  /**
   * Returns the offset of the first line that starts at or after `target`. If no line starts within
   * {@linkcode MAX_UNCUT_LINE_BYTES}, returns `target`.
   */
  async #lineStart(target: number, size: number): Promise<number> {
    using file = await Deno.open(this.path, { read: true });
    await file.seek(target - 1, Deno.SeekMode.Start);
    const block = new Uint8Array(SCAN_BLOCK_BYTES);
    const end = Math.min(size, target + MAX_UNCUT_LINE_BYTES);
    for (let position = target - 1; position < end;) {
      const read = await file.read(block);
      if (read === null) break;
      const found = block.subarray(0, read).indexOf(NEWLINE);
      if (found >= 0 && position + found < end) return position + found + 1;
      position += read;
    }
    return target;
  }

  /**
   * Recovers the offset of the log's first kept byte if the file that stores it was lost. Searches for the
   * end of the hole that trimming has punched at the start of the log.
   */
  async #findBase(size: number): Promise<number> {
    using file = await Deno.open(this.path, { read: true });
    // Skip the part of the file that is older than the log's maximum size. Trimming never keeps more than
    // that, so this part is assumed to be a hole already. At worst, this skips old data that the next trim
    // would delete.
    let position = Math.max(0, size - capacityOf(this.#limits));
    await file.seek(position, Deno.SeekMode.Start);
    const block = new Uint8Array(SCAN_BLOCK_BYTES);
    const start = position;
    for (;;) {
      const read = await file.read(block);
      if (read === null) return size;
      const found = block.subarray(0, read).findIndex((byte) => byte !== 0);
      if (found < 0) {
        position += read;
        continue;
      }
      position += found;
      return position === start && start > 0 ? await this.#lineStart(start, size) : position;
    }
  }
}

/**
 * Returns the creation time of a log file, which no line precedes, in milliseconds since the epoch. Returns
 * zero if the file system does not record it.
 */
export function createdMsOf({ birthtime, mtime }: Deno.FileInfo): number {
  // Take the earlier time, because a file that was copied with its timestamps has a birth time after its last
  // write.
  return Math.min(birthtime?.getTime() ?? 0, mtime?.getTime() ?? 0);
}

/** Returns the path of the file that stores a log's base offset, at which the kept data begins. */
export function basePathOf(logPath: string): string {
  return `${logPath}.base`;
}

/** Returns the path of the file that stores the times of a log's lines; see {@linkcode LogTimes}. */
export function timesPathOf(logPath: string): string {
  return `${logPath}.times`;
}

/**
 * Alignment of the start of a hole, in bytes. The start is rounded down, so that consecutive holes overlap and the file system
 * block at their boundary is freed too.
 */
const HOLE_ALIGNMENT_BYTES = 64 << 10;

/** Timeout for punching a hole in a log file, in milliseconds. */
const PUNCH_TIMEOUT_MS = 30_000;

/** File operations for trimming a log. Tests replace them to inject failures. */
export interface LogStorage {
  /**
   * Returns the stored base offset, which is where the log's untrimmed data begins. Undefined if it is
   * missing or invalid.
   */
  readBase(): Promise<number | undefined>;
  /** Durably stores the base offset, which is where the log's untrimmed data begins. */
  writeBase(base: number): Promise<void>;
  /** Frees the disk space of the bytes `[from, to)`, which then read as zeros. The file size is unchanged. Idempotent. */
  punch(from: number, to: number): Promise<void>;
}

/**
 * Storage of a log at `path`, with its base offset in a second file. That file is overwritten in place with
 * the same length, so that a log can be trimmed on a full disk.
 */
export class FileLogStorage implements LogStorage {
  readonly #path: string;
  readonly #basePath: string;

  constructor(path: string, basePath: string) {
    this.#path = path;
    this.#basePath = basePath;
  }

  async readBase(): Promise<number | undefined> {
    try {
      return decodeBase(await Deno.readFile(this.#basePath));
    } catch (error) {
      if (error instanceof Deno.errors.NotFound) return undefined;
      throw errorFromIo(error, `read "${this.#basePath}"`);
    }
  }

  async writeBase(base: number): Promise<void> {
    try {
      using file = await Deno.open(this.#basePath, { write: true, create: true, mode: 0o600 });
      await file.write(encodeBase(base));
      await file.syncData();
    } catch (error) {
      throw errorFromIo(error, `write "${this.#basePath}"`);
    }
  }

  punch(from: number, to: number): Promise<void> {
    return punchHole(this.#path, from - from % HOLE_ALIGNMENT_BYTES, to);
  }
}

/**
 * Frees the disk space of a range of a file with `fallocate(1)` from util-linux, which every Debian system
 * has. Throws RuntimeError `precondition` if the file system does not support it.
 */
async function punchHole(path: string, from: number, to: number): Promise<void> {
  if (to <= from) return;
  const args = ["--punch-hole", "--offset", String(from), "--length", String(to - from), "--", path];
  let output: Deno.CommandOutput;
  try {
    using deadline = new AbortScope([], { timeoutMs: PUNCH_TIMEOUT_MS });
    output = await new Deno.Command("fallocate", {
      args,
      stdin: "null",
      stdout: "null",
      stderr: "piped",
      env: { LC_ALL: "C" },
      signal: deadline.signal,
    }).output();
  } catch (error) {
    throw errorFromIo(error, `trim log "${path}"`);
  }
  if (output.success) return;
  const reason = new TextDecoder().decode(output.stderr).trim() ||
    `fallocate exited with code ${output.code}`;
  const code = /not supported|unsupported/i.test(reason) ? "precondition" : "failed";
  throw cannot(`trim log "${path}"`, code, reason);
}

/** Reports whether the file system of the logs supports {@linkcode punchHole}. Logs an error if it does not. */
export async function canPunchHoles({ logDir, log }: { logDir: string; log: Log }): Promise<boolean> {
  const probe = `${logDir}/.probe-${crypto.randomUUID()}`;
  try {
    await Deno.writeFile(probe, new Uint8Array(8192), { mode: 0o600 });
    await punchHole(probe, 0, 4096);
    return true;
  } catch (error) {
    if (isDiskFull(error)) return true; // If the disk is too full for the test, assume that holes are supported. Most file systems support them, and punching holes in logs frees space.
    log.error("log size limits are not enforced: the file system cannot punch holes in files", {
      logDir,
      error: String(error),
    });
    return false;
  } finally {
    await Deno.remove(probe).catch(() => {}); // the test file may never have been created
  }
}

/**
 * Maximum number of time marks of a log. A mark is a pair of offset and time, from which the timestamps of
 * lines are derived. Beyond the limit, marks are thinned out, which makes the timestamps less exact.
 */
export const MAX_LOG_MARKS = 65_536;

/**
 * Size of a stored {@linkcode LogMark}, in bytes: a log offset and a time, both as 64-bit floating point
 * numbers.
 */
const MARK_BYTES = 16;

/** A time mark of a log: all bytes before `offset` were written at or before `atMs`, milliseconds since the epoch. */
export interface LogMark {
  offset: number;
  atMs: number;
}

/**
 * Approximate write times of a log's lines, stored as time marks in a separate file. The log is checked periodically: if it has
 * grown, a mark with its current end and the time of the last write is added. The time of a line can therefore be too late by up to
 * the interval between checks.
 */
export class LogTimes {
  /**
   * Number of time marks (log offsets with their write times) in the file, and the last of them. Undefined
   * until the file is read.
   */
  #state: { count: number; last: LogMark } | undefined;

  constructor(readonly path: string) {}

  /**
   * Adds a time mark (a log offset with the time at which it was reached) if the log has grown since the last
   * mark. If there are already {@linkcode MAX_LOG_MARKS} marks, thins them out first. `base` is the offset of
   * the log's first untrimmed byte.
   */
  async add(mark: LogMark, base: number): Promise<void> {
    const { last, count } = this.#state ??= await this.#open();
    if (mark.offset === last.offset) return;
    // If the new offset is lower than the last recorded one, another program has truncated the log. The
    // recorded times of earlier offsets are then invalid, so delete them.
    if (mark.offset < last.offset) await this.clear();
    if (count >= MAX_LOG_MARKS) await this.#thin(base);
    await Deno.writeFile(this.path, encode([mark]), { append: true, mode: 0o600 });
    this.#state = { count: (this.#state?.count ?? 0) + 1, last: mark };
  }

  /**
   * Returns all time marks of the log, sorted by offset. A time mark relates an offset in the log to the time
   * at which the data there was written.
   */
  async read(): Promise<LogMark[]> {
    return (await this.#load()).marks;
  }

  /** Deletes all of the log's time marks, from which the timestamps of its lines are derived. */
  async clear(): Promise<void> {
    this.#state = undefined;
    await Deno.remove(this.path).catch(ignoreMissing);
  }

  async #load(): Promise<{ marks: LogMark[]; isIntact: boolean }> {
    const bytes = await Deno.readFile(this.path).catch(ignoreMissing) ?? new Uint8Array();
    const marks: LogMark[] = [];
    const view = new DataView(bytes.buffer, bytes.byteOffset);
    for (let at = 0; at + MARK_BYTES <= bytes.length; at += MARK_BYTES) {
      const mark = { offset: view.getFloat64(at), atMs: view.getFloat64(at + 8) };
      // Skip invalid entries (pairs of log offset and time). A power failure may leave zeros or a partial
      // entry in the file.
      if (mark.offset > (marks.at(-1)?.offset ?? 0) && mark.atMs > 0) marks.push(mark);
    }
    return { marks, isIntact: marks.length * MARK_BYTES === bytes.length };
  }

  async #open(): Promise<{ count: number; last: LogMark }> {
    const { marks, isIntact } = await this.#load();
    return isIntact ? stateOf(marks) : await this.#write(marks);
  }

  /**
   * Reduces the number of time marks (pairs of log offset and time). Removes the marks of lines that have
   * been trimmed from the log. If more than half of {@linkcode MAX_LOG_MARKS} remain, also removes every
   * second mark.
   */
  async #thin(base: number): Promise<void> {
    const kept = (await this.read()).filter(({ offset }) => offset > base);
    const marks = kept.length <= MAX_LOG_MARKS / 2 ? kept : kept.filter((_, index) => index % 2 === 1);
    this.#state = await this.#write(marks);
  }

  async #write(marks: readonly LogMark[]): Promise<{ count: number; last: LogMark }> {
    await writeAtomically(this.path, encode(marks), { draft: `${this.path}.new` });
    return stateOf(marks);
  }
}

function stateOf(marks: readonly LogMark[]): { count: number; last: LogMark } {
  return { count: marks.length, last: marks.at(-1) ?? { offset: 0, atMs: 0 } };
}

function encode(marks: readonly LogMark[]): Uint8Array<ArrayBuffer> {
  const bytes = new Uint8Array(marks.length * MARK_BYTES);
  const view = new DataView(bytes.buffer);
  for (const [index, { offset, atMs }] of marks.entries()) {
    view.setFloat64(index * MARK_BYTES, offset);
    view.setFloat64(index * MARK_BYTES + 8, atMs);
  }
  return bytes;
}
