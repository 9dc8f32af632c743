import { elementAt } from "../../../runtime/lib/elements.ts";
import { latin1, putText } from "../http1/bytes.ts";
import { ErrorCode, Http2Error } from "./frames.ts";

/** A header field; the name is in lower case. */
export type HeaderField = readonly [name: string, value: string];

export interface HeaderLimits {
  maxHeaders: number;
  /** Maximum total length of the names and values of all header fields, in bytes. */
  maxHeadBytes: number;
}

/** Maximum size of the dynamic table, bytes. This is the default of HTTP/2; the proxy does not announce another size. */
const TABLE_BYTES = 4096;
/** Overhead of an entry in the size of the dynamic table (RFC 7541 §4.1), bytes. */
const ENTRY_BYTES = 32;

/** Names and values of the static table (RFC 7541, appendix A). */
const STATIC_TABLE: readonly HeaderField[] = [
  ...[":authority", ":method=GET", ":method=POST", ":path=/", ":path=/index.html", ":scheme=http"],
  ...[":scheme=https", ":status=200", ":status=204", ":status=206", ":status=304", ":status=400"],
  ...[":status=404", ":status=500", "accept-charset", "accept-encoding=gzip, deflate", "accept-language"],
  ...["accept-ranges", "accept", "access-control-allow-origin", "age", "allow", "authorization"],
  ...["cache-control", "content-disposition", "content-encoding", "content-language", "content-length"],
  ...["content-location", "content-range", "content-type", "cookie", "date", "etag", "expect", "expires"],
  ...["from", "host", "if-match", "if-modified-since", "if-none-match", "if-range", "if-unmodified-since"],
  ...["last-modified", "link", "location", "max-forwards", "proxy-authenticate", "proxy-authorization"],
  ...["range", "referer", "refresh", "retry-after", "server", "set-cookie", "strict-transport-security"],
  ...["transfer-encoding", "user-agent", "vary", "via", "www-authenticate"],
].map((text) => {
  const [name = "", value = ""] = text.split("=");
  return [name, value];
});

const STATIC_FIELDS = new Map(STATIC_TABLE.map(([name, value], i) => [`${name}\n${value}`, i + 1]));
/** Index of the first entry for each name in the static table. */
const STATIC_NAMES = new Map(STATIC_TABLE.map(([name], i): [string, number] => [name, i + 1]).reverse());

/** Decodes the header blocks of one direction of a connection (RFC 7541). */
export class HpackDecoder {
  /** The dynamic table, oldest entry first. */
  readonly #entries: HeaderField[] = [];
  #bytes = 0;
  #maxBytes = TABLE_BYTES;
  #block: Uint8Array = new Uint8Array(0);
  #at = 0;

  constructor(private readonly limits: HeaderLimits) {}

  /**
   * Decodes an HPACK header block into header fields. Returns undefined if the fields are too many or too
   * large. Throws {@linkcode Http2Error} if the block is malformed.
   */
  decode(block: Uint8Array): HeaderField[] | undefined {
    this.#block = block;
    this.#at = 0;
    const fields: HeaderField[] = [];
    let bytes = 0;
    let isWithin = true;
    while (this.#at < block.length && this.#byte(this.#at) >> 5 === 1) this.#resize();
    while (this.#at < block.length) {
      const field = this.#field();
      bytes += field[0].length + field[1].length;
      // Decoding continues after a limit is exceeded, to keep the dynamic table in sync with the peer's
      // encoder.
      isWithin &&= fields.length < this.limits.maxHeaders && bytes <= this.limits.maxHeadBytes;
      if (isWithin) fields.push(field);
    }
    return isWithin ? fields : undefined;
  }

  /** Decodes the next header field (RFC 7541 §6). */
  #field(): HeaderField {
    const first = this.#byte(this.#at);
    if (first >= 0x80) return this.#entry(this.#number(7));
    if (first >= 0x40) {
      const field = this.#literal(6);
      this.#add(field);
      return field;
    }
    if (first >= 0x20) throw malformed();
    return this.#literal(4);
  }

  /** Decodes a dynamic table size update, which is valid only at the beginning of a block (RFC 7541 §4.2). */
  #resize(): void {
    this.#maxBytes = this.#number(5);
    if (this.#maxBytes > TABLE_BYTES) throw malformed();
    this.#evict();
  }

  #literal(prefixBits: number): HeaderField {
    const index = this.#number(prefixBits);
    const name = index === 0 ? this.#text() : this.#entry(index)[0];
    return [name, this.#text()];
  }

  #entry(index: number): HeaderField {
    const entry = index <= STATIC_TABLE.length
      ? STATIC_TABLE[index - 1]
      : this.#entries[this.#entries.length - (index - STATIC_TABLE.length)];
    if (entry === undefined) throw malformed();
    return entry;
  }

  #add(field: HeaderField): void {
    this.#entries.push(field);
    this.#bytes += sizeOf(field);
    this.#evict();
  }

  #evict(): void {
    while (this.#bytes > this.#maxBytes) this.#bytes -= sizeOf(this.#entries.shift()!);
  }

  #text(): string {
    const isHuffman = this.#byte(this.#at) >= 0x80;
    const length = this.#number(7);
    const start = this.#at;
    this.#at += length;
    if (this.#at > this.#block.length) throw malformed();
    if (!isHuffman) return latin1(this.#block, start, this.#at);
    const text = decodeHuffman(this.#block.subarray(start, this.#at));
    if (text === undefined) throw malformed();
    return text;
  }

  /** Decodes an integer (RFC 7541 §5.1) below 2^28. */
  #number(prefixBits: number): number {
    const most = 2 ** prefixBits - 1;
    let value = this.#byte(this.#at++) & most;
    if (value < most) return value;
    for (let shift = 0; shift < 28; shift += 7) {
      const byte = this.#byte(this.#at++);
      value += (byte & 0x7f) << shift;
      if (byte < 0x80) return value;
    }
    throw malformed();
  }

  #byte(at: number): number {
    const byte = this.#block[at];
    if (byte === undefined) throw malformed();
    return byte;
  }
}

/**
 * Encodes a header block without the dynamic table, so that it does not depend on other blocks. Fields outside the static table are
 * marked as never indexed, because they may be secret.
 */
export function encodeFields(fields: readonly HeaderField[]): Uint8Array {
  const most = fields.reduce((sum, [name, value]) => sum + name.length + value.length + 12, 1);
  const block = new Uint8Array(most);
  // Dynamic table size update to 0, required after the receiver has reduced its maximum (RFC 7541 §4.2).
  block[0] = 0x20;
  let at = 1;
  for (const [name, value] of fields) {
    const index = STATIC_FIELDS.get(`${name}\n${value}`);
    if (index !== undefined) {
      block[at++] = 0x80 | index;
      continue;
    }
    const nameIndex = STATIC_NAMES.get(name) ?? 0;
    at = putNumber(block, at, 0x10, 4, nameIndex);
    if (nameIndex === 0) at = putText(block, putNumber(block, at, 0, 7, name.length), name);
    at = putText(block, putNumber(block, at, 0, 7, value.length), value);
  }
  return block.subarray(0, at);
}

/**
 * Encodes an integer with a prefix of `prefixBits` bits (RFC 7541 §5.1) at offset `at`. `flags` contains the other bits of the
 * first byte. Returns the offset after the integer.
 */
function putNumber(block: Uint8Array, at: number, flags: number, prefixBits: number, value: number): number {
  const most = 2 ** prefixBits - 1;
  if (value < most) {
    block[at] = flags | value;
    return at + 1;
  }
  block[at++] = flags | most;
  for (value -= most; value >= 0x80; value >>= 7) block[at++] = 0x80 | value & 0x7f;
  block[at] = value;
  return at + 1;
}

function sizeOf([name, value]: HeaderField): number {
  return name.length + value.length + ENTRY_BYTES;
}

function malformed(): Http2Error {
  return new Http2Error(ErrorCode.Compression, "a header block is malformed");
}

/**
 * Code lengths in bits of the canonical Huffman code for the 256 byte values and EOS (RFC 7541, appendix B), one base-36 digit
 * each. The codes are derived from the lengths.
 */
const LENGTHS =
  "dnsssssssoussussssssssusssssssss6aacd68baa8b8666555666666678f6cad67777777777777777777777878djde6f" +
  "56565666577666567655677777fbedskmkkmmmnmnnnnnonoomnonnnnlmnmnnomlkmmnnlnmmolmnnllmlnmnnkmmmnmmnqqkjmnmpqqq" +
  "rrqopjlqrrqrollqqsrrrkoklmllnmmppooqnqrqqrrrrrsrrrrrqu";
const MAX_BITS = 30;
const END_OF_STRING = 256;
/** Maximum padding at the end of a Huffman-encoded string, in bits. The padding consists of ones. */
const MAX_PADDING_BITS = 7;

/** First canonical Huffman code of each length. */
const FIRST_CODE = new Int32Array(MAX_BITS + 2);
/** Index in `SYMBOLS` of the first symbol for each code length. */
const FIRST_SYMBOL = new Int32Array(MAX_BITS + 2);
const SYMBOLS = buildCode();

function buildCode(): Uint16Array {
  const symbols: number[] = [];
  for (let bits = 1, code = 0; bits <= MAX_BITS + 1; bits++, code *= 2) {
    FIRST_CODE[bits] = code;
    FIRST_SYMBOL[bits] = symbols.length;
    const digit = bits.toString(36);
    for (let symbol = LENGTHS.indexOf(digit); symbol !== -1; symbol = LENGTHS.indexOf(digit, symbol + 1)) {
      symbols.push(symbol);
    }
    code += symbols.length - elementAt(FIRST_SYMBOL, bits);
  }
  return Uint16Array.from(symbols);
}

/** Decodes a Huffman-encoded HPACK string to Latin-1; undefined if it is malformed. */
function decodeHuffman(bytes: Uint8Array): string | undefined {
  let text = "";
  let code = 0;
  let bits = 0;
  for (const byte of bytes) {
    for (let bit = 7; bit >= 0; bit--) {
      code = code * 2 + (byte >> bit & 1);
      const offset = code - (FIRST_CODE[++bits] ?? 0), first = FIRST_SYMBOL[bits] ?? 0;
      if (offset >= (FIRST_SYMBOL[bits + 1] ?? Infinity) - first) continue;
      const symbol = SYMBOLS[first + offset];
      if (symbol === undefined || symbol === END_OF_STRING) return undefined;
      text += String.fromCharCode(symbol);
      code = bits = 0;
    }
  }
  const isPadding = bits <= MAX_PADDING_BITS && code === 2 ** bits - 1;
  return isPadding ? text : undefined;
}
