import { AbortScope } from "../lib/async.ts";
import type { LogOptions, LogPart } from "../engine.ts";
import type { LogFile } from "./log_file.ts";
import { lineStartAt, readLogParts } from "./log_reader.ts";
import type { LogMark } from "./log_times.ts";

const NEWLINE = 10;
/** Maximum delay of a timer, milliseconds. */
const MAX_TIMER_MS = 2 ** 31 - 1;

/** Options of {@linkcode readDatedLog}. */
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
  // An offset beyond the end belongs to an earlier log of the same workload.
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
    // Drops earlier marks, because a reader can follow a log for days.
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
      // A line belongs to the first mark at or after its end.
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
