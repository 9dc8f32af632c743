import { joinBytes } from "../http1/bytes.ts";
import { ErrorCode, Flag, type Frame, FrameType, Http2Error } from "./frames.ts";
import { type HeaderField, type HeaderLimits, HpackDecoder } from "./hpack.ts";

/** Length of the priority fields in a HEADERS frame, in bytes. */
const PRIORITY_BYTES = 5;

/** The decoded head or trailers of a message. */
export interface HeaderBlock {
  stream: number;
  /** Whether the HTTP/2 message ends with this header block (the END_STREAM flag). */
  isEnd: boolean;
  /** The header fields. Undefined if they exceed the limit on number or size. */
  fields: HeaderField[] | undefined;
}

/** Collects and decodes the header blocks of one direction of a connection. */
export class HeaderReader {
  readonly #decoder: HpackDecoder;
  #open?: { stream: number; isEnd: boolean; parts: Uint8Array[]; bytes: number };

  constructor(private readonly limits: HeaderLimits) {
    this.#decoder = new HpackDecoder(limits);
  }

  /** Reports whether a frame belongs to a header block. Throws {@linkcode Http2Error} if a block is interrupted. */
  takes({ type, stream }: Frame): boolean {
    const isContinuation = type === FrameType.Continuation;
    if (isContinuation !== (this.#open !== undefined) || (this.#open && this.#open.stream !== stream)) {
      throw new Http2Error(ErrorCode.Protocol, "a header block is interrupted");
    }
    return isContinuation || type === FrameType.Headers;
  }

  /** Adds a frame. Returns the header block once it is complete. Throws {@linkcode Http2Error}. */
  add({ type, flags, stream, payload }: Frame): HeaderBlock | undefined {
    const part = type === FrameType.Headers ? blockOf(flags, payload) : payload;
    const open = this.#open ??= { stream, isEnd: (flags & Flag.EndStream) !== 0, parts: [], bytes: 0 };
    open.parts.push(part.slice());
    open.bytes += part.length;
    if (open.bytes > this.limits.maxHeadBytes || part.length === 0 && open.parts.length > 1) {
      throw new Http2Error(ErrorCode.EnhanceYourCalm, "a header block is too long");
    }
    if ((flags & Flag.EndHeaders) === 0) return undefined;
    this.#open = undefined;
    return { stream, isEnd: open.isEnd, fields: this.#decoder.decode(joinBytes(open.parts)) };
  }
}

/** Returns the payload of a HEADERS frame without padding and priority. */
function blockOf(flags: number, payload: Uint8Array): Uint8Array {
  const isPadded = (flags & Flag.Padded) !== 0;
  const start = (isPadded ? 1 : 0) + ((flags & Flag.Priority) !== 0 ? PRIORITY_BYTES : 0);
  const end = payload.length - (isPadded ? payload[0] ?? Infinity : 0);
  if (!(start <= end)) throw new Http2Error(ErrorCode.Protocol, "a HEADERS frame is malformed");
  return payload.subarray(start, end);
}
