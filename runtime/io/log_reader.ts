import type { LogPart } from "../engine.ts";
import { errorFromIo } from "./io_error.ts";
import type { LogFile } from "./log_file.ts";

/** Size of a reader's buffer, bytes; longer lines are returned in parts of this size. */
export const READ_BUFFER_BYTES = 128 << 10;

/** Idle timeout for draining a log whose writer has ended, in milliseconds. */
export const QUIET_MS = 150;

const NEWLINE = 10;

/** Options of {@linkcode readLog}. */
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
  /** Ends reading on abort, without an error. */
  signal?: AbortSignal;
  /** Signals that the writer has ended. With `follow`, reading then ends once the log stops growing. */
  writerEnded?: AbortSignal;
  /** Returns the offset at which reading ends, or Infinity as long as that is unknown. */
  limit?: () => number;
  /** Called when trimming has discarded data that this reader had not read yet. Receives the number of lost bytes. */
  onGap?: (bytes: number) => void;
}

/**
 * Reads a log in chunks of complete lines. A chunk can end within a line only in these cases: the line is longer than
 * {@linkcode READ_BUFFER_BYTES}, it is the last line of the log, or `partialLines` is set. Reads with backpressure and a single
 * buffer. Yields no byte twice, even if the log is trimmed in the meantime. Throws RuntimeError.
 */
export async function* readLogParts(log: LogFile, options: ReadLogOptions = {}): AsyncGenerator<LogPart> {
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
      // Trimming may already have replaced the data just read with zeros.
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
      // Another program has truncated the file.
      filled = 0;
      position = await file.seek(0, Deno.SeekMode.Start);
      continue;
    }
    if (options.writerEnded?.aborted) {
      const now = performance.now();
      quietSince ??= now;
      if (now - quietSince >= QUIET_MS) break;
      await changes.next(version, firstOf(signal, AbortSignal.timeout(QUIET_MS)));
      continue;
    }
    await changes.next(version, wakeUp);
  }
  if (filled > 0 && !signal?.aborted) yield { data: buffer.slice(0, filled), end: position };
}

/** Like {@linkcode readLogParts}, but yields only the data of each part, without its offset. */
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
export async function lineStartAt(log: LogFile, offset: number): Promise<number> {
  if (offset <= log.base) return log.base;
  using file = await openForReading(log.path);
  await file.seek(offset - 1, Deno.SeekMode.Start);
  const before = new Uint8Array(1);
  const isLineStart = await readFully(file, before) && before[0] === NEWLINE;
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
 * Returns the offset at which the last lines before `end` start. `lines` is their number; all kept lines by default. Searches
 * backwards block by block.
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
    if (!await readFully(file, bytes)) break;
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

async function readFully(file: Deno.FsFile, into: Uint8Array): Promise<boolean> {
  for (let filled = 0; filled < into.length;) {
    const read = await file.read(into.subarray(filled));
    if (read === null) return false;
    filled += read;
  }
  return true;
}
