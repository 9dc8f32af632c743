/**
 * The frames on the helper's standard streams. A frame has its kind in one byte, the id of its call and the length of
 * its payload in four bytes each, the payload, and the byte 255.
 *
 * An agent can be killed in the middle of a frame. The next agent therefore begins with zeros: they complete that
 * frame, whose last byte then marks it as torn, and the rest of them is skipped.
 *
 * A helper outlives upgrades of the agent, so this format never changes.
 */

/** The kinds of frames. The byte of a kind is its index plus one. calls.ts describes them. */
const KINDS = ["hello", "open", "message", "data", "stderr", "end", "credit", "close"] as const;
const HEADER_BYTES = 9;
const LAST_BYTE = 255;

/** Maximum payload of the frame `open`, which has a command's arguments and variables, in bytes. */
export const MAX_REQUEST_BYTES = 512 << 10;
/** Maximum payload of the other frames, in bytes. */
export const MAX_DATA_BYTES = 128 << 10;
/** Number of zeros that complete any torn frame. */
export const PADDING_BYTES = HEADER_BYTES + MAX_REQUEST_BYTES;

export interface Frame {
  kind: typeof KINDS[number];
  callId: number;
  payload: Uint8Array;
}

export function encodeFrame({ kind, callId, payload }: Frame): Uint8Array {
  const bytes = new Uint8Array(HEADER_BYTES + payload.length + 1);
  const header = new DataView(bytes.buffer);
  header.setUint8(0, KINDS.indexOf(kind) + 1);
  header.setUint32(1, callId);
  header.setUint32(5, payload.length);
  bytes.set(payload, HEADER_BYTES);
  bytes[bytes.length - 1] = LAST_BYTE;
  return bytes;
}

/** Splits a stream into frames. It holds at most one frame, and no payload refers to the stream's chunks. */
export class FrameDecoder {
  readonly #maxPayloadBytes: number;
  readonly #header = new Uint8Array(HEADER_BYTES);
  /** The current frame, once its header is complete. */
  #frame: Frame | undefined;
  /** Number of bytes that the header or the payload has so far. */
  #filled = 0;

  constructor(maxPayloadBytes: number) {
    this.#maxPayloadBytes = maxPayloadBytes;
  }

  /** Yields the frames that a chunk completes. Throws if the stream is malformed, after which it cannot continue. */
  *decode(chunk: Uint8Array): Generator<Frame> {
    for (let at = 0; at < chunk.length;) {
      const frame = this.#frame;
      if (frame === undefined) {
        const byte = chunk[at++];
        if (byte !== 0 || this.#filled > 0) this.#header[this.#filled++] = byte;
        if (this.#filled === HEADER_BYTES) this.#beginPayload();
      } else if (this.#filled < frame.payload.length) {
        const part = chunk.subarray(at, at + frame.payload.length - this.#filled);
        frame.payload.set(part, this.#filled);
        this.#filled += part.length;
        at += part.length;
      } else {
        this.#frame = undefined;
        this.#filled = 0;
        const last = chunk[at++];
        if (last === LAST_BYTE) yield frame;
        else if (last !== 0) throw new Error("a frame is longer than its header says");
      }
    }
  }

  #beginPayload(): void {
    const header = new DataView(this.#header.buffer);
    const kind = KINDS.at(header.getUint8(0) - 1);
    const length = header.getUint32(5);
    if (kind === undefined) throw new Error("a frame has an unknown kind");
    if (length > this.#maxPayloadBytes) throw new Error(`a frame has over ${this.#maxPayloadBytes} bytes`);
    this.#frame = { kind, callId: header.getUint32(1), payload: new Uint8Array(length) };
    this.#filled = 0;
  }
}
