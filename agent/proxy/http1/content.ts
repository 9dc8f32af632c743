import { HttpError } from "../http_error.ts";
import { LARGE_BUFFER_BYTES, SMALL_BUFFER_BYTES } from "../io/buffers.ts";
import type { ContentSink } from "../io/sink.ts";
import type { Source } from "../io/source.ts";
import type { ProxyLimits } from "../limits.ts";
import { CR, LF, SPACE, TAB } from "./bytes.ts";
import { type ResponseHead, Trailers } from "./head.ts";
import { allowedTrailers } from "./rewrite.ts";

/** Framing of a body, which determines its length (RFC 9112 §6.3). */
export type Framing =
  | { kind: "none" }
  | { kind: "length"; bytes: number }
  | { kind: "chunked" }
  | { kind: "until-close" };

const NO_CONTENT: Framing = { kind: "none" };
const CHUNKED: Framing = { kind: "chunked" };
const UNTIL_CLOSE: Framing = { kind: "until-close" };

/** Returns the framing of a response's body. `isHead` says whether the request was a HEAD request. */
export function framingOf(response: ResponseHead, isHead: boolean): Framing {
  if (isHead || response.status === 204 || response.status === 304) return NO_CONTENT;
  if (response.chunked) return CHUNKED;
  if (response.contentLength >= 0) return { kind: "length", bytes: response.contentLength };
  return UNTIL_CLOSE;
}

export interface ContentOptions {
  limits: ProxyLimits;
  /** Whether to preserve the chunk framing of chunked bodies. If false, chunked bodies are decoded. */
  raw: boolean;
  /**
   * Maximum size of a chunked body, bytes. Larger bodies are rejected with status 413. For bodies that have a Content-Length, the
   * caller enforces the limit.
   */
  maxBytes: number;
  /** Called after each forwarded part of the body, with its size in bytes. */
  onProgress(bytes: number): void;
}

/**
 * Streams a whole body from `source` to `sink`, with at most one buffer in memory. Rethrows errors of the sink. Throws
 * {@linkcode HttpError} with one of these statuses:
 *
 * - 400: invalid framing, or a truncated body.
 * - 413: a chunked body larger than `maxBytes`.
 * - 431: trailers that are too long.
 */
export async function moveContent(
  source: Source,
  framing: Framing,
  sink: ContentSink,
  options: ContentOptions,
): Promise<void> {
  switch (framing.kind) {
    case "none":
      break;
    case "length":
      await moveLength(source, framing.bytes, sink, options);
      break;
    case "chunked":
      await moveChunked(source, sink, options);
      break;
    case "until-close":
      await moveLength(source, Infinity, sink, options);
      break;
  }
  await sink.flush();
}

async function moveLength(
  source: Source,
  bytes: number,
  sink: ContentSink,
  options: ContentOptions,
): Promise<void> {
  let left = bytes;
  try {
    // Read the data that is already available, because the first read may have returned only the first TLS
    // record of the body.
    if (source.buffered > 0 && left > source.buffered) await source.fillReady();
    while (left > 0) {
      if (source.buffered === 0) {
        await sink.flush();
        if (left > SMALL_BUFFER_BYTES) source.resize(LARGE_BUFFER_BYTES);
        await source.fill();
        if (left > source.buffered) await source.fillReady();
        if (source.buffered === 0 && source.ended) {
          if (left === Infinity) return;
          throw new HttpError(400, "the connection ended within a body");
        }
      }
      const take = Math.min(left, source.buffered);
      await sink.write(source.buffer.subarray(source.start, source.start + take), source.start);
      source.start += take;
      left -= take;
      options.onProgress(take);
    }
  } finally {
    source.resize(SMALL_BUFFER_BYTES);
  }
}

async function moveChunked(source: Source, sink: ContentSink, options: ContentOptions): Promise<void> {
  const { limits, raw, maxBytes } = options;
  const scanner = new ChunkScanner(limits.maxChunkLineBytes);
  const ranges: number[] = [];
  const onData = raw ? undefined : (start: number, end: number) => void ranges.push(start, end);
  let filled = 0;
  try {
    while (!scanner.done) {
      if (source.buffered === 0) {
        await sink.flush();
        // A read that fills much of the small buffer indicates a large body, so switch to a large buffer.
        if (filled >= SMALL_BUFFER_BYTES / 2) source.resize(LARGE_BUFFER_BYTES);
        filled = await source.fill();
        if (filled >= SMALL_BUFFER_BYTES / 2) await source.fillReady();
        if (source.buffered === 0 && source.ended) {
          throw new HttpError(400, "the connection ended within a body");
        }
      }
      const from = source.start;
      const to = scanner.scan(source.buffer, from, source.end, onData);
      if (scanner.dataBytes > maxBytes) throw new HttpError(413, "the body is too large");
      if (raw) {
        // Forward the chunked body unchanged, up to and including the size line of its last chunk.
        // `moveTrailers` writes the trailers that follow.
        await sink.write(source.buffer.subarray(from, to), from);
      } else {
        for (let i = 0; i < ranges.length; i += 2) {
          await sink.write(source.buffer.subarray(ranges[i], ranges[i + 1]));
        }
        ranges.length = 0;
      }
      source.start = to;
      options.onProgress(to - from);
    }
    await moveTrailers(source, sink, options);
  } finally {
    source.resize(SMALL_BUFFER_BYTES);
  }
}

async function moveTrailers(source: Source, sink: ContentSink, options: ContentOptions): Promise<void> {
  const { limits, raw } = options;
  let end = findTrailerEnd(source.buffer, source.start, source.end);
  while (end < 0) {
    if (source.buffered > limits.maxTrailerBytes) throw new HttpError(431, "the trailers are too long");
    await sink.flush();
    await source.fill();
    end = findTrailerEnd(source.buffer, source.start, source.end);
    if (end < 0 && source.ended) throw new HttpError(400, "the connection ended within a body");
  }
  const bytes = end - source.start;
  if (bytes > limits.maxTrailerBytes) throw new HttpError(431, "the trailers are too long");
  let fields: [string, string][] = [];
  if (bytes > 2) {
    const trailers = new Trailers();
    trailers.parse(source.buffer, source.start, end, limits.maxHeaders);
    fields = allowedTrailers(source.buffer, trailers);
  }
  source.start = end;
  options.onProgress(bytes);
  if (raw) await sink.write(encodeTrailers(fields));
}

function encodeTrailers(fields: [string, string][]): Uint8Array {
  const text = fields.map(([name, value]) => `${name}: ${value}\r\n`).join("") + "\r\n";
  return Uint8Array.from(text, (char) => char.charCodeAt(0));
}

const SEMICOLON = 59;

enum State {
  Size,
  /** Parser state: in the white space after the chunk size, which some servers send. */
  Padding,
  Extension,
  SizeLf,
  Data,
  DataCr,
  DataLf,
  Trailers,
}

/** Maximum number of hexadecimal digits in a chunk size; keeps the size a safe integer. */
const MAX_SIZE_DIGITS = 12;

/** Incremental, zero-copy parser of a chunked body (RFC 9112 §7.1). Stops before the trailers, which end with an empty line. */
export class ChunkScanner {
  /** Whether the last chunk, which has the size 0, was reached. Only trailers follow. */
  done = false;
  /**
   * Number of payload bytes of the chunked body that were parsed so far, not counting the chunks' size lines
   * and delimiters.
   */
  dataBytes = 0;
  #state: State = State.Size;
  #digits = 0;
  #lineBytes = 0;
  #size = 0;

  constructor(private readonly maxLineBytes: number) {}

  /**
   * Parses `buffer[start, end)` and calls `onData` with each range of content. Returns `end`, or the offset after the size line of
   * the last chunk, where the trailers begin. Throws {@linkcode HttpError} 400 for invalid framing.
   */
  scan(
    buffer: Uint8Array,
    start: number,
    end: number,
    onData?: (start: number, end: number) => void,
  ): number {
    let at = start;
    while (at < end && !this.done) {
      if (this.#state === State.Data) {
        const take = Math.min(this.#size, end - at);
        onData?.(at, at + take);
        this.dataBytes += take;
        this.#size -= take;
        at += take;
        if (this.#size === 0) this.#state = State.DataCr;
        continue;
      }
      this.#step(buffer[at++] ?? 0);
    }
    return at;
  }

  #step(code: number): void {
    switch (this.#state) {
      case State.Size: {
        const digit = hexDigit(code);
        if (digit >= 0) {
          if (++this.#digits > MAX_SIZE_DIGITS) throw new HttpError(400, "chunk size too large");
          this.#size = this.#size * 16 + digit;
        } else if (this.#digits === 0) {
          throw new HttpError(400, "malformed chunk size");
        } else if (code === CR) {
          this.#state = State.SizeLf;
        } else if (code === SEMICOLON) {
          this.#state = State.Extension;
        } else if (code === SPACE || code === TAB) {
          this.#state = State.Padding;
        } else {
          throw new HttpError(400, "malformed chunk size");
        }
        break;
      }
      case State.Padding:
        if (code === CR) this.#state = State.SizeLf;
        else if (code === SEMICOLON) this.#state = State.Extension;
        else if (code !== SPACE && code !== TAB) throw new HttpError(400, "malformed chunk size");
        else if (++this.#lineBytes > this.maxLineBytes) throw new HttpError(400, "chunk line too long");
        break;
      case State.Extension:
        if (code === CR) this.#state = State.SizeLf;
        else if (code !== 9 && (code < 32 || code === 127)) {
          throw new HttpError(400, "malformed chunk extension");
        } else if (++this.#lineBytes > this.maxLineBytes) {
          throw new HttpError(400, "chunk extension too long");
        }
        break;
      case State.SizeLf:
        if (code !== LF) throw new HttpError(400, "malformed chunk line");
        this.#digits = this.#lineBytes = 0;
        if (this.#size === 0) {
          this.#state = State.Trailers;
          this.done = true;
        } else {
          this.#state = State.Data;
        }
        break;
      case State.DataCr:
        if (code !== CR) throw new HttpError(400, "chunk longer than its size");
        this.#state = State.DataLf;
        break;
      case State.DataLf:
        if (code !== LF) throw new HttpError(400, "chunk longer than its size");
        this.#state = State.Size;
        break;
    }
  }
}

/**
 * Finds the end of the trailers that begin at `start`. Returns the offset after their final empty line; -1 if more data is needed.
 */
export function findTrailerEnd(buffer: Uint8Array, start: number, end: number): number {
  if (end - start < 2) return -1;
  if (buffer[start] === CR && buffer[start + 1] === LF) return start + 2;
  for (let at = start + 3; at < end; at++) {
    if (buffer[at] !== LF) continue;
    if (buffer[at - 1] !== CR) throw new HttpError(400, "line feed without carriage return");
    if (buffer[at - 2] === LF && buffer[at - 3] === CR) return at + 1;
  }
  return -1;
}

function hexDigit(code: number): number {
  if (code >= 48 && code <= 57) return code - 48;
  const letter = code | 32;
  return letter >= 97 && letter <= 102 ? letter - 87 : -1;
}
