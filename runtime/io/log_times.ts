import { writeAtomically } from "../lib/files.ts";

/** Maximum number of time marks of a log. Beyond it, marks are thinned out, which makes timestamps less exact. */
export const MAX_LOG_MARKS = 65_536;

/** Size of a mark in the file: offset and time as 64-bit floating point numbers. */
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
  /** Number of marks in the file, and its last mark. Undefined until the file is read. */
  #state: { count: number; last: LogMark } | undefined;

  constructor(readonly path: string) {}

  /**
   * Adds a mark if the log has grown since the last one. If there are already {@linkcode MAX_LOG_MARKS} marks, thins them out
   * first. `base` is the log's base offset.
   */
  async add(mark: LogMark, base: number): Promise<void> {
    const { last, count } = this.#state ??= await this.#open();
    if (mark.offset === last.offset) return;
    // Another program has truncated the log.
    if (mark.offset < last.offset) await this.clear();
    if (count >= MAX_LOG_MARKS) await this.#thin(base);
    await Deno.writeFile(this.path, encode([mark]), { append: true, mode: 0o600 });
    this.#state = { count: (this.#state?.count ?? 0) + 1, last: mark };
  }

  /** Returns all marks, sorted by offset. */
  async read(): Promise<LogMark[]> {
    return (await this.#load()).marks;
  }

  /** Deletes all marks. */
  async clear(): Promise<void> {
    this.#state = undefined;
    await Deno.remove(this.path).catch((error) => {
      if (!(error instanceof Deno.errors.NotFound)) throw error;
    });
  }

  async #load(): Promise<{ marks: LogMark[]; isIntact: boolean }> {
    const bytes = await Deno.readFile(this.path).catch((error) => {
      if (error instanceof Deno.errors.NotFound) return new Uint8Array();
      throw error;
    });
    const marks: LogMark[] = [];
    const view = new DataView(bytes.buffer, bytes.byteOffset);
    for (let at = 0; at + MARK_BYTES <= bytes.length; at += MARK_BYTES) {
      const mark = { offset: view.getFloat64(at), atMs: view.getFloat64(at + 8) };
      // A power failure may leave zeros, or a part of a mark.
      if (mark.offset > (marks.at(-1)?.offset ?? 0) && mark.atMs > 0) marks.push(mark);
    }
    return { marks, isIntact: marks.length * MARK_BYTES === bytes.length };
  }

  async #open(): Promise<{ count: number; last: LogMark }> {
    const { marks, isIntact } = await this.#load();
    return isIntact ? stateOf(marks) : await this.#write(marks);
  }

  /** Removes the marks of trimmed lines. If more than half of {@linkcode MAX_LOG_MARKS} remain, also removes every second one. */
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
