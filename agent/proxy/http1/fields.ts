import { COLON, COMMA, CR, equalsIgnoreCase, FIELD_VALUE, latin1, LF, SPACE, TAB, TOKEN } from "./bytes.ts";
import { HttpError } from "../http_error.ts";

/** Kinds of header fields, by how the proxy handles them. */
export const Field = {
  /** Any other end-to-end header field. It is forwarded unchanged. */
  Other: 0,
  Host: 1,
  ContentLength: 2,
  TransferEncoding: 3,
  Connection: 4,
  Upgrade: 5,
  Te: 6,
  Expect: 7,
  /** A hop-by-hop header field (RFC 9110 §7.6.1). It is dropped. */
  HopByHop: 8,
  /**
   * A header field that identifies the client, such as `X-Forwarded-For`. It is removed from requests and set
   * by the proxy.
   */
  Forwarding: 9,
  /** Internal header of requests and responses between the proxies of two nodes. Removed from all other messages. */
  Hop: 10,
} as const;

/**
 * Lower-case name of the internal header between the proxies of two nodes. In a request, the header
 * identifies the client. In an error response, it contains the reason.
 */
export const HOP_FIELD = "hypercore-hop";
/** Value of `contentLength` if the field is absent. */
export const UNKNOWN = -1;
/** Maximum number of digits in a Content-Length; keeps the length a safe integer. */
const MAX_LENGTH_DIGITS = 15;
const WORDS_PER_FIELD = 5;

/**
 * Header fields of a parsed message head, stored as offsets into the parsed buffer. An instance is reused for all messages of a
 * connection, so that parsing allocates nothing.
 */
export class Fields {
  count = 0;
  /** Content-Length; -1 if absent. */
  contentLength = UNKNOWN;
  chunked = false;
  close = false;
  keepAlive = false;
  /** Whether the Connection field lists `upgrade`, and there is an Upgrade field. */
  upgrade = false;
  /** Whether the Connection header lists any names other than `close`, `keep-alive` and `upgrade`. */
  namesFields = false;
  /** Minor HTTP version: 0 or 1. */
  minor = 1;
  protected words: Int32Array<ArrayBuffer> = new Int32Array(32 * WORDS_PER_FIELD);
  protected sawTransferEncoding = false;
  /**
   * Whether to parse leniently, as RFC 9112 permits: accept lines that end with LF only (§2.2), white space
   * before the colon (§5.1) and folded lines (§5.2). Only set for responses, because a malformed response
   * affects only the workload's own clients.
   */
  protected readonly isLenient: boolean = false;
  /** Whether the lines must be normalized before forwarding, because some end with LF only or have white space before the colon. */
  isIrregular = false;
  #sawUpgrade = false;
  #sawH2c = false;
  #connectionUpgrade = false;

  kind(i: number): number {
    return this.words[i * WORDS_PER_FIELD] ?? 0;
  }
  nameStart(i: number): number {
    return this.words[i * WORDS_PER_FIELD + 1] ?? 0;
  }
  nameEnd(i: number): number {
    return this.words[i * WORDS_PER_FIELD + 2] ?? 0;
  }
  valueStart(i: number): number {
    return this.words[i * WORDS_PER_FIELD + 3] ?? 0;
  }
  valueEnd(i: number): number {
    return this.words[i * WORDS_PER_FIELD + 4] ?? 0;
  }

  /** Returns the value of the first field with a name, which is given in lower case. */
  find(buffer: Uint8Array, name: string): string | undefined {
    for (let i = 0; i < this.count; i++) {
      if (!equalsIgnoreCase(buffer, this.nameStart(i), this.nameEnd(i), name)) continue;
      return latin1(buffer, this.valueStart(i), this.valueEnd(i));
    }
  }

  protected resetFields(): void {
    this.count = 0;
    this.contentLength = UNKNOWN;
    this.chunked =
      this.close =
      this.keepAlive =
      this.upgrade =
      this.namesFields =
      this.isIrregular =
        false;
    this.sawTransferEncoding =
      this.#sawUpgrade =
      this.#sawH2c =
      this.#connectionUpgrade =
        false;
  }

  /**
   * Parses the field lines from `at` to the empty line that ends the head. Returns the offset after the empty line: `end`, or an
   * earlier offset if lines end with a bare LF.
   */
  protected parseFields(buffer: Uint8Array, at: number, end: number, maxHeaders: number): number {
    const last = end - 2;
    while (at < last) {
      if (this.count === maxHeaders) throw new HttpError(431, `more than ${maxHeaders} header fields`);
      const nameStart = at;
      while (TOKEN[buffer[at] ?? 0] === 1) at++;
      const nameEnd = at;
      if (buffer[at] !== COLON || at === nameStart) {
        if (this.isLenient && at === nameStart && lineBreak(buffer, at) > 0) {
          end = at + lineBreak(buffer, at);
          break;
        }
        at = this.#skipToColon(buffer, at, nameStart);
      }
      at++;
      while (buffer[at] === SPACE || buffer[at] === TAB) at++;
      const valueStart = at;
      while (FIELD_VALUE[buffer[at] ?? 0] === 1) at++;
      if (buffer[at] !== CR || buffer[at + 1] !== LF || (this.isLenient && isBlank(buffer[at + 2]))) {
        at = this.#unfold(buffer, at, last);
      }
      let valueEnd = at;
      while (valueEnd > valueStart && (buffer[valueEnd - 1] === SPACE || buffer[valueEnd - 1] === TAB)) {
        valueEnd--;
      }
      at += buffer[at] === LF ? 1 : 2;
      const kind = classify(buffer, nameStart, nameEnd);
      if (kind !== Field.Other) this.special(buffer, kind, valueStart, valueEnd);
      let word = this.count * WORDS_PER_FIELD;
      if (word === this.words.length) this.#grow();
      const words = this.words;
      words[word] = kind;
      words[++word] = nameStart;
      words[++word] = nameEnd;
      words[++word] = valueStart;
      words[++word] = valueEnd;
      this.count++;
    }
    this.upgrade = this.#sawUpgrade && !this.#sawH2c && this.#connectionUpgrade;
    if (this.namesFields) this.#dropNamedFields(buffer);
    return end;
  }

  #skipToColon(buffer: Uint8Array, at: number, nameStart: number): number {
    if (this.isLenient && at > nameStart) {
      while (isBlank(buffer[at])) at++;
      this.isIrregular = true;
      if (buffer[at] === COLON) return at;
    }
    throw new HttpError(400, "malformed header field name");
  }

  /**
   * Unfolds a field value: replaces the line breaks within it by spaces. Returns the offset at which the value ends. `at` is the
   * offset of the first line break. In a lenient head, the value may also end with a bare LF.
   */
  #unfold(buffer: Uint8Array, at: number, last: number): number {
    for (;;) {
      const length = this.isLenient ? lineBreak(buffer, at) : 0;
      if (length === 0) throw new HttpError(400, "control character in a header field");
      if (at + length > last || !isBlank(buffer[at + length])) {
        this.isIrregular ||= length === 1;
        return at;
      }
      buffer.fill(SPACE, at, at + length);
      while (FIELD_VALUE[buffer[at] ?? 0] === 1) at++;
    }
  }

  /** Excludes the header field at index `i` from the forwarded message. */
  omit(i: number): void {
    this.words[i * WORDS_PER_FIELD] = Field.HopByHop;
  }

  /** Excludes from forwarding every field whose name satisfies `test`. */
  omitNamed(buffer: Uint8Array, test: (name: string) => boolean): void {
    for (let i = 0; i < this.count; i++) {
      if (test(latin1(buffer, this.nameStart(i), this.nameEnd(i)))) this.omit(i);
    }
  }

  /** Excludes all fields of the given kind from forwarding, except for the first `kept` occurrences. */
  protected drop(kind: number, kept: number): void {
    for (let i = 0; i < this.count; i++) {
      if (this.kind(i) === kind && --kept < 0) this.omit(i);
    }
  }

  protected special(buffer: Uint8Array, kind: number, start: number, end: number): void {
    switch (kind) {
      case Field.ContentLength: {
        if (this.contentLength !== UNKNOWN) throw new HttpError(400, "more than one Content-Length");
        this.contentLength = parseLength(buffer, start, end);
        checkPadding(buffer, end);
        break;
      }
      case Field.TransferEncoding:
        if (this.sawTransferEncoding) throw new HttpError(400, "more than one Transfer-Encoding");
        this.sawTransferEncoding = true;
        this.chunked = equalsIgnoreCase(buffer, start, end, "chunked");
        if (!this.chunked) throw new HttpError(501, "a transfer coding other than chunked");
        checkPadding(buffer, end);
        break;
      case Field.Upgrade:
        this.#sawUpgrade = end > start;
        // Ignore upgrades to HTTP/2: they are obsolete (RFC 9113 §3.1), and later requests would bypass the proxy.
        eachListItem(buffer, start, end, (itemStart, itemEnd) => {
          if (equalsIgnoreCase(buffer, itemStart, itemEnd, "h2c")) this.#sawH2c = true;
        });
        break;
      case Field.Connection:
        eachListItem(buffer, start, end, (itemStart, itemEnd) => {
          if (equalsIgnoreCase(buffer, itemStart, itemEnd, "close")) this.close = true;
          else if (equalsIgnoreCase(buffer, itemStart, itemEnd, "keep-alive")) this.keepAlive = true;
          else if (equalsIgnoreCase(buffer, itemStart, itemEnd, "upgrade")) this.#connectionUpgrade = true;
          else this.namesFields = true;
        });
        break;
    }
  }

  /**
   * Marks the fields that are named in the Connection header as hop-by-hop, so that they are not forwarded. Fields for framing and
   * routing are exempt.
   */
  #dropNamedFields(buffer: Uint8Array): void {
    const count = this.count;
    for (let c = 0; c < count; c++) {
      if (this.kind(c) !== Field.Connection) continue;
      eachListItem(buffer, this.valueStart(c), this.valueEnd(c), (start, end) => {
        for (let i = 0; i < count; i++) {
          if (this.kind(i) !== Field.Other || this.nameEnd(i) - this.nameStart(i) !== end - start) continue;
          if (sameIgnoreCase(buffer, this.nameStart(i), start, end - start)) {
            this.words[i * WORDS_PER_FIELD] = Field.HopByHop;
          }
        }
      });
    }
  }

  #grow(): void {
    const words = new Int32Array(this.words.length * 2);
    words.set(this.words);
    this.words = words;
  }
}

/** Calls `visit` with the range of each non-empty item of a comma-separated list, without surrounding white space. */
export function eachListItem(
  buffer: Uint8Array,
  start: number,
  end: number,
  visit: (start: number, end: number) => void,
): void {
  let at = start;
  while (at < end) {
    while (at < end && (buffer[at] === COMMA || buffer[at] === SPACE || buffer[at] === TAB)) at++;
    const itemStart = at;
    while (at < end && buffer[at] !== COMMA) at++;
    let itemEnd = at;
    while (itemEnd > itemStart && (buffer[itemEnd - 1] === SPACE || buffer[itemEnd - 1] === TAB)) itemEnd--;
    if (itemEnd > itemStart) visit(itemStart, itemEnd);
  }
}

/** Returns the length of the line break at `at`, CRLF or LF; 0 if there is none. */
export function lineBreak(buffer: Uint8Array, at: number): number {
  if (buffer[at] === LF) return 1;
  return buffer[at] === CR && buffer[at + 1] === LF ? 2 : 0;
}

function isBlank(code: number | undefined): boolean {
  return code === SPACE || code === TAB;
}

/**
 * Throws unless only spaces follow the value of Content-Length or Transfer-Encoding. The line is forwarded
 * unchanged, and HTTP parsers disagree about other trailing white space.
 */
function checkPadding(buffer: Uint8Array, at: number): void {
  while (buffer[at] === SPACE) at++;
  if (isBlank(buffer[at])) throw new HttpError(400, "malformed Content-Length or Transfer-Encoding");
}

function parseLength(buffer: Uint8Array, start: number, end: number): number {
  if (start === end || end - start > MAX_LENGTH_DIGITS) throw new HttpError(400, "malformed Content-Length");
  let length = 0;
  for (let i = start; i < end; i++) {
    const digit = (buffer[i] ?? 0) - 48;
    if (digit < 0 || digit > 9) throw new HttpError(400, "malformed Content-Length");
    length = length * 10 + digit;
  }
  return length;
}

function sameIgnoreCase(buffer: Uint8Array, a: number, b: number, length: number): boolean {
  for (let i = 0; i < length; i++) {
    if (lower(buffer[a + i]) !== lower(buffer[b + i])) return false;
  }
  return true;
}

function lower(code = 0): number {
  return code >= 65 && code <= 90 ? code | 32 : code;
}

/** Returns the {@linkcode Field} of the name in `buffer[start, end)`. */
export function classify(buffer: Uint8Array, start: number, end: number): number {
  const is = (word: string) => equalsIgnoreCase(buffer, start, end, word);
  switch ((buffer[start] ?? 0) | 32) {
    case 99: // names that start with "c"
      if (end - start === 10) return is("connection") ? Field.Connection : Field.Other;
      return end - start === 14 && is("content-length") ? Field.ContentLength : Field.Other;
    case 101: // names that start with "e"
      return is("expect") ? Field.Expect : Field.Other;
    case 102: // names that start with "f"
      return is("forwarded") ? Field.Forwarding : Field.Other;
    case 104: // names that start with "h"
      if (is("http2-settings")) return Field.HopByHop;
      if (is(HOP_FIELD)) return Field.Hop;
      return is("host") ? Field.Host : Field.Other;
    case 107: // names that start with "k"
      return is("keep-alive") ? Field.HopByHop : Field.Other;
    case 112: // names that start with "p"
      if (end - start < 16) return Field.Other;
      return is("proxy-connection") || is("proxy-authenticate") || is("proxy-authorization")
        ? Field.HopByHop
        : Field.Other;
    case 116: // names that start with "t"
      if (end - start === 2) return is("te") ? Field.Te : Field.Other;
      return end - start === 17 && is("transfer-encoding") ? Field.TransferEncoding : Field.Other;
    case 117: // names that start with "u"
      return is("upgrade") ? Field.Upgrade : Field.Other;
    case 120: // names that start with "x"
      return isForwarding(buffer, start, end) ? Field.Forwarding : Field.Other;
    default:
      return Field.Other;
  }
}

/**
 * Reports whether a name is `X-Forwarded-*` or `X-Real-IP`. Underscores count as hyphens, because some applications treat them
 * alike.
 */
function isForwarding(buffer: Uint8Array, start: number, end: number): boolean {
  const matches = (word: string) => {
    for (let i = 0; i < word.length; i++) {
      const code = buffer[start + i] === 95 ? 45 : lower(buffer[start + i]);
      if (code !== word.charCodeAt(i)) return false;
    }
    return true;
  };
  if (end - start === 9) return matches("x-real-ip");
  return end - start >= 11 && matches("x-forwarded");
}
