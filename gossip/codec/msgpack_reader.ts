import { byteAt } from "../../runtime/lib/elements.ts";
import { DecodeError } from "./error.ts";
import { LIMITS } from "./limits.ts";
import { fromUtf8, NO_BYTES, sameBytes } from "./text.ts";

/** Number of slots in the string cache; a power of two. */
const STRING_SLOTS = 4_096;
/** Maximum length of a cached string, in bytes. */
const MAX_CACHED_STRING_BYTES = 64;

/** Interning cache for short strings. Several readers can share one cache. */
export type StringCache = (string | undefined)[];

/** Creates an empty string cache of fixed size. */
export function createStringCache(): StringCache {
  return new Array(STRING_SLOTS).fill(undefined);
}

/**
 * Msgpack reader that accepts all encodings of go-msgpack: strings as raw, str or bin; numbers as signed integers, unsigned
 * integers or floats; nil as the zero value. Can be reused for any number of buffers. With a string cache, equal short strings
 * share one string object.
 */
export class MsgpackReader {
  /** The buffer that is read. */
  bytes: Uint8Array = NO_BYTES;
  /** Offset of the next byte. */
  at = 0;
  /** Offset in `bytes` just after the last byte to read. */
  end = 0;
  #view = new DataView(NO_BYTES.buffer);
  readonly #strings: StringCache | undefined;

  /** `strings`: interning cache for short strings, useful for long-lived readers. */
  constructor(options: { strings?: StringCache } = {}) {
    this.#strings = options.strings;
  }

  /** Starts reading `bytes` from `at` up to `end`. */
  reset(bytes: Uint8Array, at = 0, end = bytes.length): this {
    if (bytes !== this.bytes) {
      this.bytes = bytes;
      this.#view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
    }
    this.at = at;
    this.end = end;
    return this;
  }

  /** Reads one raw byte. */
  byte(): number {
    this.#need(1);
    return byteAt(this.bytes, this.at++);
  }

  /** Reads a map header and returns its number of entries; nil is an empty map. */
  map(): number {
    const tag = this.byte();
    if (tag >= 0x80 && tag <= 0x8f) return tag & 0x0f;
    if (tag === 0xde) return this.#count(this.#uint16(), 2);
    if (tag === 0xdf) return this.#count(this.#uint32(), 2);
    if (tag === 0xc0) return 0;
    throw new DecodeError("map", `byte 0x${tag.toString(16)} begins a value of another type`);
  }

  /**
   * Reads a Go struct, which is encoded as a map. Calls the function in `readers` that has a field's name to
   * read the field's value, and skips unknown fields. Pass `entries` if the map's header is already read.
   */
  fields(readers: Readonly<Record<string, () => void>>, entries = this.map()): void {
    for (; entries > 0; entries--) {
      const name = this.string();
      if (Object.hasOwn(readers, name)) readers[name]?.();
      else this.skip();
    }
  }

  /** Reads an array header and returns its length; undefined for nil. */
  array(limit: number): number | undefined {
    const tag = this.byte();
    let length: number;
    if (tag >= 0x90 && tag <= 0x9f) length = tag & 0x0f;
    else if (tag === 0xdc) length = this.#uint16();
    else if (tag === 0xdd) length = this.#uint32();
    else if (tag === 0xc0) return undefined;
    else throw new DecodeError("array", `byte 0x${tag.toString(16)} begins a value of another type`);
    if (length > limit) throw new DecodeError("array", `${length} elements exceed the limit of ${limit}`);
    return this.#count(length, 1);
  }

  /** Reads a string of at most `limit` bytes. */
  string(limit: number = LIMITS.nameBytes): string {
    const length = this.#passRaw("string", limit);
    const start = this.at - length;
    return length <= MAX_CACHED_STRING_BYTES ? this.#short(start, length) : this.#text(start, length);
  }

  /**
   * Reads a byte string and returns a view of the input; undefined for nil. Some peers encode byte slices as arrays of
   * small integers; these are copied.
   */
  view(limit: number): Uint8Array | undefined {
    const tag = this.#peek();
    if (tag === 0xc0) {
      this.at++;
      return undefined;
    }
    if ((tag >= 0x90 && tag <= 0x9f) || tag === 0xdc || tag === 0xdd) return this.#byteArray(limit);
    const length = this.#passRaw("bytes", limit);
    return this.bytes.subarray(this.at - length, this.at);
  }

  /**
   * Reads a byte string like {@linkcode view}. If the string equals `known` and is shorter than 32 bytes,
   * returns `known` itself, which saves an allocation for frequent values.
   */
  viewOr(known: Uint8Array, limit: number): Uint8Array | undefined {
    const start = this.at;
    const tag = this.#peek();
    if (tag >= 0xa0 && tag <= 0xbf && known.length === (tag & 0x1f) && known.length < this.end - start) {
      if (sameBytes(known, this.bytes, start + 1, start + 1 + known.length)) {
        this.at = start + 1 + known.length;
        return known;
      }
    }
    return this.view(limit);
  }

  /** Reads a byte string and returns a copy; undefined for nil. */
  copy(limit: number): Uint8Array | undefined {
    const tag = this.#peek();
    if (tag === 0xc0 || (tag >= 0x90 && tag <= 0x9f) || tag === 0xdc || tag === 0xdd) return this.view(limit);
    const length = this.#passRaw("bytes", limit);
    return this.bytes.slice(this.at - length, this.at);
  }

  bool(): boolean {
    const tag = this.byte();
    if (tag === 0xc3) return true;
    if (tag === 0xc2 || tag === 0xc0) return false;
    throw new DecodeError("bool", `byte 0x${tag.toString(16)} begins a value of another type`);
  }

  /** Reads an integer from 0 to `max` in any encoding. */
  uint(max: number): number {
    const value = this.number();
    if (!Number.isInteger(value) || value < 0 || value > max) {
      throw new DecodeError("integer", `${value} is not an integer of 0 to ${max}`);
    }
    return value;
  }

  /** Reads an integer or float; nil is 0. 64-bit integers lose precision above 2^53. */
  number(): number {
    const tag = this.byte();
    if (tag < 0x80) return tag;
    if (tag >= 0xe0) return tag - 0x100;
    const width = NUMBER_WIDTH[tag] ?? 0;
    if (width === 0) {
      if (tag === 0xc0) return 0;
      throw new DecodeError("number", `byte 0x${tag.toString(16)} begins a value of another type`);
    }
    this.#need(width);
    const at = this.at;
    this.at += width;
    switch (tag) {
      case 0xca:
        return this.#view.getFloat32(at);
      case 0xcb:
        return this.#view.getFloat64(at);
      case 0xcc:
        return byteAt(this.bytes, at);
      case 0xcd:
        return this.#view.getUint16(at);
      case 0xce:
        return this.#view.getUint32(at);
      case 0xcf:
        return this.#view.getUint32(at) * 0x1_0000_0000 + this.#view.getUint32(at + 4);
      case 0xd0:
        return this.#view.getInt8(at);
      case 0xd1:
        return this.#view.getInt16(at);
      case 0xd2:
        return this.#view.getInt32(at);
      default:
        return this.#view.getInt32(at) * 0x1_0000_0000 + this.#view.getUint32(at + 4);
    }
  }

  /** Skips one value of any type. */
  skip(): void {
    let values = 1;
    let work = 0;
    while (values > 0) {
      values--;
      if (++work > LIMITS.streamBytes) throw new DecodeError("value", "it is too large");
      const tag = this.byte();
      if (tag < 0x80 || tag >= 0xe0 || tag === 0xc0 || tag === 0xc2 || tag === 0xc3) continue;
      if (tag <= 0x8f) values += 2 * (tag & 0x0f);
      else if (tag <= 0x9f) values += tag & 0x0f;
      else if (tag <= 0xbf) this.#advance(tag & 0x1f);
      else if (tag >= 0xca && tag <= 0xd3) this.#advance(NUMBER_WIDTH[tag] ?? 0);
      else if (tag === 0xde) values += 2 * this.#uint16();
      else if (tag === 0xdf) values += 2 * this.#count(this.#uint32(), 2);
      else if (tag === 0xdc) values += this.#uint16();
      else if (tag === 0xdd) values += this.#count(this.#uint32(), 1);
      else if (tag === 0xc4 || tag === 0xd9) this.#advance(this.byte());
      else if (tag === 0xc5 || tag === 0xda) this.#advance(this.#uint16());
      else if (tag === 0xc6 || tag === 0xdb) this.#advance(this.#uint32());
      else throw new DecodeError("value", `byte 0x${tag.toString(16)} is not a MessagePack type`);
      if (values > this.end - this.at) {
        throw new DecodeError("value", "the input ends inside it", { incomplete: true });
      }
    }
  }

  /** Moves past a raw, str or bin value of at most `limit` bytes, and returns its length; 0 for nil. */
  #passRaw(what: string, limit: number): number {
    const tag = this.byte();
    let length: number;
    if (tag >= 0xa0 && tag <= 0xbf) length = tag & 0x1f;
    else if (tag === 0xda || tag === 0xc5) length = this.#uint16();
    else if (tag === 0xd9 || tag === 0xc4) length = this.byte();
    else if (tag === 0xdb || tag === 0xc6) length = this.#uint32();
    else if (tag === 0xc0) return 0;
    else throw new DecodeError("bytes", `byte 0x${tag.toString(16)} begins a value of another type`);
    this.#need(length);
    if (length > limit) throw new DecodeError(what, `${length} bytes exceed the limit of ${limit}`);
    this.at += length;
    return length;
  }

  #short(start: number, length: number): string {
    const bytes = this.bytes;
    let hash = length;
    for (let i = start; i < start + length; i++) hash = (Math.imul(hash, 31) + (bytes[i] ?? 0)) | 0;
    const known = FIELDS.get(hash);
    if (known !== undefined && sameAscii(known, bytes, start, length)) return known;
    if (this.#strings === undefined) return this.#text(start, length);
    const slot = (hash ^ (hash >>> 15)) & (STRING_SLOTS - 1);
    const remembered = this.#strings[slot];
    if (remembered !== undefined && sameAscii(remembered, bytes, start, length)) return remembered;
    const text = this.#text(start, length);
    // Only ASCII strings are cached: their characters can be compared with the encoded bytes.
    if (text.length === length) this.#strings[slot] = text;
    return text;
  }

  #text(start: number, length: number): string {
    const bytes = this.bytes.subarray(start, start + length);
    const text = fromUtf8(bytes);
    if (text === undefined) throw new DecodeError("string", "it is not UTF-8");
    return text;
  }

  #byteArray(limit: number): Uint8Array {
    const length = this.array(limit) ?? 0;
    const out = new Uint8Array(length);
    for (let i = 0; i < length; i++) out[i] = this.uint(255);
    return out;
  }

  #peek(): number {
    this.#need(1);
    return byteAt(this.bytes, this.at);
  }

  #uint16(): number {
    this.#need(2);
    const value = this.#view.getUint16(this.at);
    this.at += 2;
    return value;
  }

  #uint32(): number {
    this.#need(4);
    const value = this.#view.getUint32(this.at);
    this.at += 4;
    return value;
  }

  /**
   * Checks that the remaining input can contain `length` elements of at least `bytesEach` bytes, and returns `length`. Throws
   * {@linkcode DecodeError} if the input is too short.
   */
  #count(length: number, bytesEach: number): number {
    if (length * bytesEach > this.end - this.at) {
      throw new DecodeError("container", "the input ends inside it", { incomplete: true });
    }
    return length;
  }

  #advance(length: number): void {
    this.#need(length);
    this.at += length;
  }

  #need(length: number): void {
    if (length > this.end - this.at) {
      throw new DecodeError("value", "the input ends inside it", { incomplete: true });
    }
  }
}

/** Size of the number that follows each msgpack type tag, in bytes, indexed by tag. 0 if no number follows. */
const NUMBER_WIDTH = new Uint8Array(256);
NUMBER_WIDTH.set([4, 8], 0xca); // floats
NUMBER_WIDTH.set([1, 2, 4, 8], 0xcc); // unsigned integers
NUMBER_WIDTH.set([1, 2, 4, 8], 0xd0); // signed integers

/** Known field names of all messages, by hash. Reading one of them does not allocate a string. */
const FIELDS = new Map<number, string>();
for (
  const name of [
    "Addr",
    "Adjustment",
    "Algo",
    "Buf",
    "CC",
    "DestAddr",
    "DestName",
    "Error",
    "EventLTime",
    "Events",
    "Expr",
    "Filters",
    "Flags",
    "From",
    "Height",
    "ID",
    "IP",
    "Incarnation",
    "Join",
    "Key",
    "Keys",
    "LTime",
    "LeftMembers",
    "Message",
    "Meta",
    "Nack",
    "Name",
    "Node",
    "Nodes",
    "Payload",
    "Port",
    "PrimaryKey",
    "Prune",
    "QueryLTime",
    "RelayFactor",
    "Result",
    "SeqNo",
    "SourceAddr",
    "SourceNode",
    "SourcePort",
    "State",
    "StatusLTimes",
    "Tag",
    "Target",
    "Timeout",
    "UserMsgLen",
    "UserStateLen",
    "Vec",
    "Vsn",
    "Zone",
  ]
) {
  let hash = name.length;
  for (let i = 0; i < name.length; i++) hash = (Math.imul(hash, 31) + name.charCodeAt(i)) | 0;
  FIELDS.set(hash, name);
}

function sameAscii(text: string, bytes: Uint8Array, start: number, length: number): boolean {
  if (text.length !== length) return false;
  for (let i = 0; i < length; i++) if (text.charCodeAt(i) !== bytes[start + i]) return false;
  return true;
}
