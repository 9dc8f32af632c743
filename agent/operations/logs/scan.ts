import type { ScanLogRequest, ScannedLine } from "../../../proto/gen/hypercore/v1/log_pb.ts";
import type { ContainerEngine, LogPart } from "../../../runtime/engine.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { concatBytes } from "../../../runtime/lib/streams.ts";
import { plainLine, searchPattern, withoutControls } from "../../../runtime/lib/wording/log_text.ts";

/** Maximum number of lines in a page of a search. */
export const PAGE_LINES = 500;
/** Number of characters at which a page is full, even if it has fewer lines. */
export const PAGE_CHARACTERS = 250_000;
/** Maximum length of a line in a page, in characters. */
const EXCERPT_LENGTH = 10_000;
/** Maximum number of logs that a node scans concurrently. */
const CONCURRENT_SCANS = 4;
/** Size of the end of a log that is scanned first, in bytes. */
export const FIRST_WINDOW_BYTES = 128 << 10;
/** Factor by which the scanned part of a log grows while its matches do not fill a page. */
const WINDOW_GROWTH = 8;
/** Size from which a line is searched in pieces, in bytes. */
export const MAX_PIECE_BYTES = 1 << 20;
/** Overlap of the pieces of a line, in bytes. The longest search text fits into it. */
const OVERLAP_BYTES = 1 << 10;

const NEWLINE = 10;

export type Match = Omit<ScannedLine, "$typeName">;
export type ScanRequest = Omit<ScanLogRequest, "$typeName">;

/** See the protobuf message `ScanLogResponse`. */
export interface Scan {
  lines: Match[];
  end: bigint;
}

/** Searches the logs on this node. A scan keeps about one page of lines in memory, whatever the size of the log. */
export class LogScanner {
  readonly #engine: Pick<ContainerEngine, "logs">;
  readonly #places = new Semaphore(CONCURRENT_SCANS);

  constructor(engine: Pick<ContainerEngine, "logs">) {
    this.#engine = engine;
  }

  /** Returns the newest page of the matching lines in a log. Implements `NodeLogService.Scan`. Throws if `signal` aborts. */
  async scan(request: ScanRequest, signal: AbortSignal): Promise<Scan> {
    using _place = await this.#places.acquire(signal);
    const { workloadId, text } = request;
    const log = { removedMs: Number(request.removedMs) || undefined, signal };
    const untilMs = request.untilMs === undefined ? undefined : Number(request.untilMs);
    const pattern = searchPattern(text);
    let end = 0;
    for await (const part of this.#engine.logs(workloadId, { ...log, tail: 1 })) end = part.end;
    end = Math.min(end, Number(request.before));
    // Logs are read forwards. Begin near the end, so that a frequent text costs little in a large log.
    for (let size = FIRST_WINDOW_BYTES;; size *= WINDOW_GROWTH) {
      const after = Math.max(0, end - size);
      const parts = this.#engine.logs(workloadId, { ...log, after, untilMs, hasTimes: true });
      let lines: Match[] = [];
      let start: number | undefined;
      for await (const part of wholeLines(parts, end)) {
        start ??= part.end - part.data.length;
        // The window can begin within a line, which is left to the next window.
        const matches = matchesIn(part, pattern).filter(({ offset }) => after === 0 || offset > after);
        if (matches.length > 0) lines = firstPage([...matches.reverse(), ...lines]);
      }
      // An aborted read ends without an error, and must not count as a search without matches.
      signal.throwIfAborted();
      const isWholeLog = after === 0 || (start !== undefined && start > after);
      if (isWholeLog || isFull(lines)) return { lines, end: BigInt(end) };
    }
  }
}

/** Returns the first lines that fill a page, or all lines if they do not. */
export function firstPage<Line extends Match>(lines: readonly Line[]): Line[] {
  const page: Line[] = [];
  let characters = 0;
  for (const line of lines) {
    page.push(line);
    characters += line.text.length;
    if (page.length === PAGE_LINES || characters >= PAGE_CHARACTERS) break;
  }
  return page;
}

/** Reports whether a page has no room for another line. */
export function isFull(page: readonly Match[]): boolean {
  return page.length >= PAGE_LINES || page.reduce((sum, { text }) => sum + text.length, 0) >= PAGE_CHARACTERS;
}

/** Yields the parts of a log up to the offset `end`, and joins the parts of a line up to {@linkcode MAX_PIECE_BYTES}. */
async function* wholeLines(parts: AsyncIterable<LogPart>, end: number): AsyncGenerator<LogPart> {
  let rest: LogPart | undefined;
  for await (const part of parts) {
    const start = part.end - part.data.length;
    if (start >= end) break;
    const fresh = part.data.subarray(0, end - start);
    const data = rest?.end === start ? concatBytes([rest.data, fresh]) : fresh;
    const joined = { ...part, data, end: start + fresh.length };
    const restBytes = data.length - data.lastIndexOf(NEWLINE) - 1;
    const isPiece = restBytes >= MAX_PIECE_BYTES;
    yield isPiece
      ? joined
      : { ...joined, data: data.subarray(0, data.length - restBytes), end: joined.end - restBytes };
    rest = { ...joined, data: data.subarray(data.length - (isPiece ? OVERLAP_BYTES : restBytes)) };
  }
  if (rest !== undefined) yield rest;
}

function matchesIn({ data, end, writtenMs = 0 }: LogPart, pattern: RegExp): Match[] {
  const whole = new TextDecoder().decode(data);
  if (!pattern.test(withoutControls(whole))) return [];
  const matches: Match[] = [];
  let from = 0;
  for (const raw of whole.split("\n")) {
    if (from === data.length) break;
    const line = plainLine(raw);
    const index = line.search(pattern);
    if (index >= 0) {
      const offset = BigInt(end - data.length + from);
      matches.push({ text: excerpt(line, index), offset, writtenMs: BigInt(Math.round(writtenMs)) });
    }
    from = data.indexOf(NEWLINE, from) + 1;
  }
  return matches;
}

/** Returns a line, or the part around the character at `index` if the line is longer than {@linkcode EXCERPT_LENGTH}. */
function excerpt(line: string, index: number): string {
  const start = Math.max(0, Math.min(index - EXCERPT_LENGTH / 2, line.length - EXCERPT_LENGTH));
  const end = start + EXCERPT_LENGTH;
  return `${start > 0 ? "…" : ""}${line.slice(start, end).toWellFormed()}${end < line.length ? "…" : ""}`;
}
