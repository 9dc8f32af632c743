import type { LogOptions, LogPart } from "../engine.ts";
import { AbortScope } from "../lib/async.ts";
import { MAX_TIMER_MS } from "../lib/changes.ts";
import { readExactly, readInto } from "../lib/streams.ts";
import { errorFromIo } from "./io_error.ts";
import type { LogFile, LogMark } from "./log_file.ts";

/** Size of a log reader's buffer, in bytes. Longer lines are returned in parts of this size. */
export const READ_BUFFER_BYTES = 128 << 10;

/**
 * After a log's writer has exited, how long the log must stop growing before reading ends, in milliseconds.
 */
const QUIET_MS = 150;

const NEWLINE = 10;

export interface ReadLogOptions {
  /** Offset of the first byte to return. */
  from?: number;
  /** Number of last lines to return, including an incomplete one; all kept lines by default. */
  tail?: number;
  /**
   * Offset from which `tail` counts lines backwards. Without `follow`, reading also stops here. By default, the end of the log when
   * reading starts.
   */
  endedAt?: number;
  /** Whether to continue with appended data until the log is removed or `signal` aborts. */
  follow?: boolean;
  /** Whether to return an incomplete line immediately instead of waiting for the rest of it. */
  partialLines?: boolean;
  /** Aborting this signal ends the reading without an error. */
  signal?: AbortSignal;
  /**
   * Aborted when the process that writes the log has exited. With `follow`, reading then ends once the log
   * stops growing.
   */
  writerEnded?: AbortSignal;
  /**
   * Returns the offset in the log at which to stop reading, or Infinity as long as that offset is unknown.
   */
  limit?: () => number;
  /** Called when trimming has discarded data that this reader had not read yet. Receives the number of lost bytes. */
  onGap?: (bytes: number) => void;
}

/**
 * Reads a log in chunks of complete lines. A chunk can end within a line only in these cases: the line is longer than
 * {@linkcode READ_BUFFER_BYTES}, it is the last line of the log, or `partialLines` is set. Reads with backpressure and a single
 * buffer. Yields no byte twice, even if the log is trimmed in the meantime. Throws RuntimeError.
 */
async function* readLogParts(log: LogFile, options: ReadLogOptions = {}): AsyncGenerator<LogPart> {
  const { follow = false, signal } = options;
  const wakeUp = firstOf(signal, options.writerEnded);
  using changes = follow ? log.changes.subscribe() : undefined;
  using file = await openForReading(log.path);
  const end = options.endedAt ?? (await file.stat()).size;
  let position = await startOf(log, file, end, options.tail);
  position = Math.max(position, options.from ?? 0);
  await file.seek(position, Deno.SeekMode.Start);
  const buffer = new Uint8Array(READ_BUFFER_BYTES);
  let filled = 0;
  let quietSince: number | undefined;
  while (!signal?.aborted) {
    const version = changes?.version ?? 0;
    const room = follow ? buffer.length : Math.min(buffer.length, filled + end - position);
    const read = room > filled ? await file.read(buffer.subarray(filled, room)) : null;
    if (position < log.base) {
      // The log was trimmed past the read position, so the data just read may be zeros. Skip to the new
      // start.
      options.onGap?.(log.base - position);
      filled = 0;
      position = await file.seek(log.base, Deno.SeekMode.Start);
      if (!follow && position >= end) return;
      continue;
    }
    if (read !== null) {
      const fresh = Math.min(read, (options.limit?.() ?? Infinity) - position);
      if (fresh <= 0) break;
      quietSince = undefined;
      position += fresh;
      filled += fresh;
      const complete = completeUpTo(buffer, filled, fresh, options.partialLines ?? false);
      if (complete > 0) {
        yield { data: buffer.slice(0, complete), end: position - filled + complete };
        buffer.copyWithin(0, complete, filled);
        filled -= complete;
      }
      continue;
    }
    if (changes === undefined || log.removed) break;
    if ((await file.stat()).size < position) {
      // Another program has truncated the log file, so discard the buffer and read from the start.
      filled = 0;
      position = await file.seek(0, Deno.SeekMode.Start);
      continue;
    }
    if (options.writerEnded?.aborted) {
      const now = performance.now();
      quietSince ??= now;
      if (now - quietSince >= QUIET_MS) break;
      using deadline = new AbortScope([signal], { timeoutMs: QUIET_MS });
      await changes.next(version, deadline.signal);
      continue;
    }
    await changes.next(version, wakeUp);
  }
  if (filled > 0 && !signal?.aborted) yield { data: buffer.slice(0, filled), end: position };
}

/**
 * Reads a container's log, and yields its data in chunks. Use {@linkcode readLogParts} to also get each
 * chunk's offset.
 */
export async function* readLog(
  log: LogFile,
  options: ReadLogOptions = {},
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  for await (const { data } of readLogParts(log, options)) yield data;
}

/**
 * Returns the offset at which the line that contains `offset` starts. If the start of the line was trimmed, returns the log's base
 * offset.
 */
async function lineStartAt(log: LogFile, offset: number): Promise<number> {
  if (offset <= log.base) return log.base;
  using file = await openForReading(log.path);
  await file.seek(offset - 1, Deno.SeekMode.Start);
  const isLineStart = (await readExactly(file, 1))?.[0] === NEWLINE;
  return isLineStart ? offset : await startOf(log, file, offset, 1);
}

/** Combines signals: the result aborts as soon as one of them does. Returns undefined if there are none. */
function firstOf(...all: (AbortSignal | undefined)[]): AbortSignal | undefined {
  const given = all.filter((signal) => signal !== undefined);
  return given.length > 1 ? AbortSignal.any(given) : given[0];
}

async function openForReading(path: string): Promise<Deno.FsFile> {
  try {
    return await Deno.open(path, { read: true });
  } catch (error) {
    throw errorFromIo(error, `read log "${path}"`);
  }
}

/**
 * Returns the number of buffered bytes that the reader can yield now: those up to the last newline, or all `filled` bytes if the
 * buffer is full or `partialLines` is set. Searches only the last `fresh` bytes, which were just read.
 */
function completeUpTo(buffer: Uint8Array, filled: number, fresh: number, partialLines: boolean): number {
  if (partialLines) return filled;
  const newline = buffer.subarray(filled - fresh, filled).lastIndexOf(NEWLINE);
  if (newline >= 0) return filled - fresh + newline + 1;
  return filled === buffer.length ? filled : 0;
}

/**
 * Returns the offset at which the last `lines` lines before `end` start. Without `lines`, returns the start
 * of all kept lines. Searches backwards block by block.
 */
async function startOf(log: LogFile, file: Deno.FsFile, end: number, lines?: number): Promise<number> {
  if (lines === undefined) return Math.min(log.base, end);
  if (lines === 0) return end;
  const block = new Uint8Array(READ_BUFFER_BYTES);
  let missing = lines;
  let blockEnd = end;
  while (blockEnd > log.base) {
    const blockStart = Math.max(log.base, blockEnd - block.length);
    await file.seek(blockStart, Deno.SeekMode.Start);
    const bytes = block.subarray(0, blockEnd - blockStart);
    if (await readInto(file, bytes) < bytes.length) break;
    let at = bytes.length;
    // The newline that ends the last line does not start another one.
    if (blockEnd === end && bytes[at - 1] === NEWLINE) at--;
    while ((at = at > 0 ? bytes.lastIndexOf(NEWLINE, at - 1) : -1) >= 0) {
      if (--missing === 0) return Math.max(log.base, blockStart + at + 1);
    }
    blockEnd = blockStart;
  }
  return Math.min(log.base, end);
}

export interface DatedLogOptions extends LogOptions {
  /** Called when trimming has discarded data that this reader had not read yet. Receives the number of lost bytes. */
  onGap?: (bytes: number) => void;
}

/**
 * Reads a log. `sinceMs` and `untilMs` select the lines by write time. With `hasTimes`, each part includes its write time. Throws
 * RuntimeError.
 */
export async function* readDatedLog(log: LogFile, options: DatedLogOptions): AsyncGenerator<LogPart> {
  const { after = 0, sinceMs, untilMs, hasTimes, signal, ...same } = options;
  // Start from the beginning if `after` is beyond the end, because such an offset belongs to an earlier log
  // of the same workload.
  const from = after > 0 && after <= log.size() ? after : 0;
  if (sinceMs === undefined && untilMs === undefined && !hasTimes) {
    return yield* readLogParts(log, { ...same, signal, from });
  }
  const marks = await log.marks();
  const remainingMs = untilMs === undefined ? Infinity : untilMs - Date.now();
  const follow = same.follow && remainingMs > 0;
  const timeoutMs = follow && remainingMs < MAX_TIMER_MS ? remainingMs : undefined;
  using scope = new AbortScope([signal], { timeoutMs });
  const parts = readLogParts(log, {
    ...same,
    from: Math.max(from, sinceMs === undefined ? 0 : await startOfPeriod(log, marks, sinceMs)),
    endedAt: untilMs === undefined ? undefined : await endOfPeriod(log, marks, untilMs),
    follow,
    signal: scope.signal,
  });
  if (!hasTimes) return yield* parts;
  const clock = new LineClock(marks);
  for await (const part of parts) {
    if (clock.end < part.end) clock.add(log.newest());
    yield* clock.date(part);
  }
}

/** Returns the offset of the first line that was written at or after a time. */
function startOfPeriod(log: LogFile, marks: readonly LogMark[], ms: number): Promise<number> {
  return lineStartAt(log, marks.findLast(({ atMs }) => atMs < ms)?.offset ?? 0);
}

/** Returns the end of the last line that was written at or before a time; undefined if this is the end of the log. */
async function endOfPeriod(log: LogFile, marks: readonly LogMark[], ms: number): Promise<number | undefined> {
  const later = marks.findIndex(({ atMs }) => atMs > ms);
  return later < 0 ? undefined : await lineStartAt(log, marks[later - 1]?.offset ?? 0);
}

/** Determines when the lines of a log were written. The lines must be passed in order. */
class LineClock {
  readonly #marks: LogMark[];
  #next = 0;

  constructor(marks: LogMark[]) {
    this.#marks = marks;
  }

  /** Offset in the log up to which write times are known. */
  get end(): number {
    return this.#marks.at(-1)?.offset ?? 0;
  }

  add(mark: LogMark): void {
    // Drop the time marks (pairs of log offset and time) of the lines that have already been read, so that
    // memory stays bounded when a reader follows a log for days.
    this.#marks.splice(0, this.#next);
    this.#next = 0;
    this.#marks.push(mark);
  }

  /** Splits a chunk of the log into parts, each with the write time of its lines. All lines of a part share one timestamp. */
  *date({ data, end }: LogPart): Generator<LogPart> {
    const start = end - data.length;
    for (let from = 0; from < data.length;) {
      const newline = data.indexOf(NEWLINE, from);
      const lineEnd = newline < 0 ? data.length : newline + 1;
      // Find the first time mark (a log offset with the time at which it was reached) at or after the end of
      // the line. The line gets the time of that mark.
      while (this.#next < this.#marks.length - 1 && this.#marks[this.#next].offset < start + lineEnd) {
        this.#next++;
      }
      const { offset, atMs } = this.#marks[this.#next];
      const to = offset >= end
        ? data.length
        : Math.max(lineEnd, data.lastIndexOf(NEWLINE, offset - start - 1) + 1);
      yield { data: data.subarray(from, to), end: start + to, writtenMs: atMs };
      from = to;
    }
  }
}
