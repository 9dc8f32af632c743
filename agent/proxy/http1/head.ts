import { CR, equalsIgnoreCase, FIELD_VALUE, LF, SPACE, TARGET, TOKEN } from "./bytes.ts";
import { eachListItem, Field, Fields, lineBreak, UNKNOWN } from "./fields.ts";
import { HttpError } from "../http_error.ts";

export { Field } from "./fields.ts";

/** Limits for parsing a request head; part of `ProxyLimits`. */
export interface HeadLimits {
  maxRequestLineBytes: number;
  maxHeaders: number;
}

/** A request head (RFC 9112 §3, §5). Offsets refer to the buffer passed to {@linkcode RequestHead.parse}. */
export class RequestHead extends Fields {
  methodStart = 0;
  methodEnd = 0;
  targetStart = 0;
  targetEnd = 0;
  isHead = false;
  /** Whether the method is GET, HEAD or OPTIONS, which have no side effects (RFC 9110 §9.2.1). */
  isSafe = false;
  /** Whether `Expect: 100-continue` is present. */
  expectsContinue = false;
  /** Whether the client accepts trailers: the TE field lists `trailers`. */
  acceptsTrailers = false;
  /**
   * Start of the request's authority (RFC 9112 §3.2.2): within the target if that has the absolute form, otherwise within the Host
   * field. 0 for an HTTP/1.0 request with neither.
   */
  hostStart = 0;
  hostEnd = 0;
  isAbsoluteForm = false;
  /** Start of the `Hypercore-Hop` header's value; equal to `hopEnd` if the header is absent. */
  hopStart = 0;
  hopEnd = 0;
  /**
   * Offset at which the `X-Forwarded-*` and similar fields begin in the rewritten head that `rewriteRequest`
   * produces.
   */
  forwardingAt = 0;
  #hosts = 0;

  get hasBody(): boolean {
    return this.chunked || this.contentLength > 0;
  }

  /**
   * Returns the offset at which the next request starts, or -1 if the body is not completely buffered.
   * `headEnd` is the end of this request's head, and `end` is the end of the buffered data.
   */
  next(headEnd: number, end: number): number {
    const next = headEnd + Math.max(0, this.contentLength);
    return this.chunked || next > end ? -1 : next;
  }

  /**
   * Parses `buffer[start, end)`, which ends with the empty line. Rejects ambiguous requests, because they permit request smuggling.
   * Throws only {@linkcode HttpError}: 400, 405, 414, 417, 431, 501, 505.
   */
  parse(buffer: Uint8Array, start: number, end: number, limits: HeadLimits): void {
    this.resetFields();
    this.#hosts =
      this.hostStart =
      this.hostEnd =
      this.hopStart =
      this.hopEnd =
        0;
    this.isHead =
      this.isSafe =
      this.expectsContinue =
      this.acceptsTrailers =
      this.isAbsoluteForm =
        false;
    const fields = this.#parseLine(buffer, start, limits.maxRequestLineBytes);
    this.parseFields(buffer, fields, end, limits.maxHeaders);
    if (this.chunked && this.contentLength !== UNKNOWN) {
      throw new HttpError(400, "both Content-Length and Transfer-Encoding");
    }
    if (this.chunked && this.minor === 0) throw new HttpError(400, "Transfer-Encoding in HTTP/1.0");
    if (this.#hosts === 0 && this.minor > 0) throw new HttpError(400, "no Host field");
    this.#resolveTarget(buffer);
  }

  protected override special(buffer: Uint8Array, kind: number, start: number, end: number): void {
    switch (kind) {
      case Field.Host:
        if (++this.#hosts > 1) throw new HttpError(400, "more than one Host field");
        this.hostStart = start;
        this.hostEnd = end;
        break;
      case Field.Expect:
        if (!equalsIgnoreCase(buffer, start, end, "100-continue")) {
          throw new HttpError(417, "unsupported Expect field");
        }
        this.expectsContinue = true;
        break;
      case Field.Hop:
        if (this.hopEnd > this.hopStart) throw new HttpError(400, "more than one Hypercore-Hop field");
        this.hopStart = start;
        this.hopEnd = end;
        break;
      case Field.Te:
        eachListItem(buffer, start, end, (itemStart, itemEnd) => {
          if (equalsIgnoreCase(buffer, itemStart, itemEnd, "trailers")) this.acceptsTrailers = true;
        });
        break;
      default:
        super.special(buffer, kind, start, end);
    }
  }

  #parseLine(buffer: Uint8Array, at: number, maxBytes: number): number {
    const start = at;
    this.methodStart = at;
    while (TOKEN[buffer[at] ?? 0] === 1) at++;
    this.methodEnd = at;
    if (at === start || buffer[at] !== SPACE) throw new HttpError(400, "malformed request line");
    this.targetStart = ++at;
    while (TARGET[buffer[at] ?? 0] === 1) at++;
    this.targetEnd = at;
    if (at - start > maxBytes) throw new HttpError(414, `the request line is longer than ${maxBytes} bytes`);
    if (at === this.targetStart || buffer[at] !== SPACE) throw new HttpError(400, "malformed request target");
    at++;
    // Matches the bytes "HTTP/1.x" followed by CR LF.
    const isHttp = buffer[at] === 72 && buffer[at + 1] === 84 && buffer[at + 2] === 84 &&
      buffer[at + 3] === 80 &&
      buffer[at + 4] === 47 && buffer[at + 6] === 46 && buffer[at + 8] === CR && buffer[at + 9] === LF;
    if (!isHttp) throw new HttpError(400, "malformed request line");
    const major = buffer[at + 5];
    const minor = buffer[at + 7] ?? 0;
    if (major !== 49 || minor < 48 || minor > 57) {
      throw new HttpError(505, "only HTTP/1.1 and HTTP/2 are supported");
    }
    this.minor = minor === 48 ? 0 : 1;
    this.#classifyMethod(buffer);
    return at + 10;
  }

  #classifyMethod(buffer: Uint8Array): void {
    const start = this.methodStart;
    const first = buffer[start];
    switch (this.methodEnd - start) {
      case 3:
        this.isSafe = first === 71 && buffer[start + 1] === 69 && buffer[start + 2] === 84;
        break;
      case 4:
        this.isHead = first === 72 && buffer[start + 1] === 69 && buffer[start + 2] === 65 &&
          buffer[start + 3] === 68;
        this.isSafe = this.isHead;
        break;
      case 7:
        if (first === 67 && equalsIgnoreCase(buffer, start, this.methodEnd, "connect")) {
          throw new HttpError(405, "this is not a forward proxy");
        }
        this.isSafe = first === 79 && equalsIgnoreCase(buffer, start, this.methodEnd, "options");
        break;
    }
  }

  /** Validates the request target (RFC 9112 §3.2). If it has the absolute form, separates the authority from the path. */
  #resolveTarget(buffer: Uint8Array): void {
    const start = this.targetStart;
    if (buffer[start] === 47) return;
    if (buffer[start] === 42 && this.targetEnd === start + 1) {
      if (equalsIgnoreCase(buffer, this.methodStart, this.methodEnd, "options")) return;
      throw new HttpError(400, "malformed request target");
    }
    let at = start;
    if (equalsIgnoreCase(buffer, start, Math.min(start + 7, this.targetEnd), "http://")) at += 7;
    else if (equalsIgnoreCase(buffer, start, Math.min(start + 8, this.targetEnd), "https://")) at += 8;
    else throw new HttpError(400, "malformed request target");
    this.hostStart = at;
    while (at < this.targetEnd && buffer[at] !== 47 && buffer[at] !== 63 && buffer[at] !== 35) at++;
    this.hostEnd = at;
    this.targetStart = at;
    this.isAbsoluteForm = true;
  }
}

/** A response head (RFC 9112 §4, §5). */
export class ResponseHead extends Fields {
  status = 0;
  /** Start of the `Hypercore-Hop` header's value; equal to `hopEnd` if the header is absent. */
  hopStart = 0;
  hopEnd = 0;
  reasonStart = 0;
  reasonEnd = 0;
  protected override readonly isLenient = true;
  #isRepeated = false;

  /**
   * Parses `buffer[start, end)`. Returns the offset after the head, which may be before `end` if lines end
   * with LF only, see {@linkcode findResponseHeadEnd}. Throws {@linkcode HttpError} 502.
   */
  parse(buffer: Uint8Array, start: number, end: number, maxHeaders: number): number {
    this.resetFields();
    this.hopStart = this.hopEnd = 0;
    this.#isRepeated = false;
    try {
      const fields = this.#parseLine(buffer, start);
      const headEnd = this.parseFields(buffer, fields, end, maxHeaders);
      if (this.#isRepeated) {
        this.drop(Field.ContentLength, 1);
        this.drop(Field.TransferEncoding, 1);
      }
      if (this.chunked && this.contentLength !== UNKNOWN) {
        // If the response has both headers, drop Content-Length, because Transfer-Encoding takes precedence
        // (RFC 9112 §6.3).
        this.drop(Field.ContentLength, 0);
        this.contentLength = UNKNOWN;
      }
      return headEnd;
    } catch (error) {
      const reason = error instanceof HttpError ? error.message : String(error);
      throw new HttpError(502, `the workload's response is malformed: ${reason}`, { cause: error });
    }
  }

  protected override special(buffer: Uint8Array, kind: number, start: number, end: number): void {
    const { contentLength, sawTransferEncoding } = this;
    if (kind === Field.Hop) {
      this.hopStart = start;
      this.hopEnd = end;
    } else if (kind === Field.ContentLength && contentLength !== UNKNOWN) {
      // Accept a second Content-Length header if it has the same value. Some frameworks send the header
      // twice, because they copy the headers of another response.
      this.contentLength = UNKNOWN;
      super.special(buffer, kind, start, end);
      if (this.contentLength !== contentLength) throw new HttpError(502, "two values of Content-Length");
      this.#isRepeated = true;
    } else if (kind === Field.TransferEncoding && sawTransferEncoding) {
      this.sawTransferEncoding = false;
      super.special(buffer, kind, start, end);
      this.#isRepeated = true;
    } else {
      super.special(buffer, kind, start, end);
    }
  }

  #parseLine(buffer: Uint8Array, at: number): number {
    const isHttp = buffer[at] === 72 && buffer[at + 1] === 84 && buffer[at + 2] === 84 &&
      buffer[at + 3] === 80 &&
      buffer[at + 4] === 47 && buffer[at + 5] === 49 && buffer[at + 6] === 46 && buffer[at + 8] === SPACE;
    const a = (buffer[at + 9] ?? 0) - 48;
    const b = (buffer[at + 10] ?? 0) - 48;
    const c = (buffer[at + 11] ?? 0) - 48;
    const isStatus = a >= 1 && a <= 9 && b >= 0 && b <= 9 && c >= 0 && c <= 9;
    if (!isHttp || !isStatus) throw new HttpError(502, "malformed status line");
    this.minor = buffer[at + 7] === 48 ? 0 : 1;
    this.status = a * 100 + b * 10 + c;
    at += 12;
    if (buffer[at] === SPACE) at++;
    else if (lineBreak(buffer, at) === 0) throw new HttpError(502, "malformed status line");
    this.reasonStart = at;
    while (FIELD_VALUE[buffer[at] ?? 0] === 1) at++;
    this.reasonEnd = at;
    const length = lineBreak(buffer, at);
    if (length === 0) throw new HttpError(502, "malformed status line");
    return at + length;
  }
}

/** Trailers of a chunked body (RFC 9112 §7.1.2). */
export class Trailers extends Fields {
  /**
   * Parses the trailers in `buffer[start, end)`, which ends with the empty line. Throws {@linkcode HttpError}
   * with the status 400 or 431.
   */
  parse(buffer: Uint8Array, start: number, end: number, maxHeaders: number): void {
    this.resetFields();
    this.parseFields(buffer, start, end, maxHeaders);
  }

  /** Does nothing: framing, routing and hop-by-hop fields have no meaning in trailers (RFC 9110 §6.5.1). */
  protected override special(): void {}
}

/** Result of {@linkcode findHeadEnd} if more data is needed. */
export const HEAD_INCOMPLETE = -1;

/**
 * Returns the offset after the empty line that ends the request head at `start`, or {@linkcode HEAD_INCOMPLETE}. The search begins
 * at `from`. Throws {@linkcode HttpError} 400 if an incomplete head already contains a malformed request line or a bare line feed
 * (request smuggling). In a complete head, the parser detects them.
 */
export function findHeadEnd(buffer: Uint8Array, start: number, from: number, end: number): number {
  const headEnd = findCrLfEnd(buffer, start, from, end);
  if (headEnd !== HEAD_INCOMPLETE) return headEnd;
  for (let at = from, isFirst = true; at < end; at++) {
    if (buffer[at] !== LF) continue;
    if (at === start || buffer[at - 1] !== CR) throw new HttpError(400, "line feed without carriage return");
    // Reject a malformed first line without waiting for the rest of the head, because clients of other
    // protocols wait for a response to their first line.
    if (isFirst && buffer.indexOf(LF, start) === at && !endsWithVersion(buffer, start, at)) {
      throw new HttpError(400, "malformed request line");
    }
    isFirst = false;
  }
  return HEAD_INCOMPLETE;
}

/** Reports whether the line from `start` to the line feed at `end` ends with an HTTP version, as a request line does. */
export function endsWithVersion(buffer: Uint8Array, start: number, end: number): boolean {
  return end - start > 10 && equalsIgnoreCase(buffer, end - 10, end - 4, " http/");
}

/**
 * Returns the offset after the empty line that ends an HTTP response head, or {@linkcode HEAD_INCOMPLETE}.
 * Unlike {@linkcode findHeadEnd}, it accepts lines that end with a bare LF. The offset is then only an upper
 * bound, and {@linkcode ResponseHead.parse} returns the exact one.
 */
export function findResponseHeadEnd(buffer: Uint8Array, start: number, from: number, end: number): number {
  const headEnd = findCrLfEnd(buffer, start, from, end);
  if (headEnd !== HEAD_INCOMPLETE) return headEnd;
  for (let at = Math.max(from - 2, start); at < end; at++) {
    if (buffer[at] !== LF) continue;
    const length = lineBreak(buffer, at + 1);
    if (length > 0 && at + 1 + length <= end) return at + 1 + length;
  }
  return HEAD_INCOMPLETE;
}

function findCrLfEnd(buffer: Uint8Array, start: number, from: number, end: number): number {
  let at = Math.max(from, start + 3);
  while (at < end) {
    const code = buffer[at];
    // Search for the CR LF CR LF that ends the head. If this byte is neither CR nor LF, that sequence can end
    // four bytes later at the earliest.
    if (code !== LF && code !== CR) at += 4;
    else if (code === LF && buffer[at - 1] === CR && buffer[at - 2] === LF && buffer[at - 3] === CR) {
      return at + 1;
    } else at++;
  }
  return HEAD_INCOMPLETE;
}
