import { byteAt, uint32At } from "../../../runtime/lib/elements.ts";
import type { Conn } from "../io/conn.ts";
import { Flag, FrameType, HEADER_BYTES, PREFACE } from "./frames.ts";

/**
 * Maximum number of tracked requests per connection, which is more than any server accepts. Further requests
 * are not tracked. The limit is needed because a server that is shutting down ignores new requests instead of
 * resetting them.
 */
export const MAX_TRACKED = 1_024;

/** Type, flags and stream id of an HTTP/2 frame. */
type FrameHead = [type: number, flags: number, stream: number];

/** Incremental parser for the frame headers in one direction of an HTTP/2 connection. */
class FrameHeads {
  readonly #head = new Uint8Array(HEADER_BYTES);
  #filled = 0;
  /** Number of payload bytes to skip before the next frame header. */
  #skip: number;

  constructor(preface: number, private readonly onFrame: (...frame: FrameHead) => void) {
    this.#skip = preface;
  }

  push(bytes: Uint8Array): void {
    for (let at = 0; at < bytes.length;) {
      const skipped = Math.min(this.#skip, bytes.length - at);
      this.#skip -= skipped;
      at += skipped;
      if (at === bytes.length) return;
      this.#head[this.#filled++] = byteAt(bytes, at++);
      if (this.#filled < HEADER_BYTES) continue;
      this.#filled = 0;
      this.#skip = uint32At(this.#head, 0) >>> 8;
      this.onFrame(byteAt(this.#head, 3), byteAt(this.#head, 4), uint32At(this.#head, 5) & 0x7fffffff);
    }
  }
}

/**
 * An HTTP/2 connection to a workload of this node, or to Deno's server. Tracks the requests in progress, so that draining the workload
 * waits for them, but not for idle connections.
 */
export class Http2WorkloadConn implements Conn {
  readonly #open = new Set<number>();
  readonly #requests = new FrameHeads(PREFACE.length, (type, _flags, stream) => {
    if (type === FrameType.Headers && stream > this.#last) this.#begin(stream);
    if (type === FrameType.Reset) this.#end(stream);
  });
  readonly #responses = new FrameHeads(0, (type, flags, stream) => {
    const canEnd = type === FrameType.Headers || type === FrameType.Data;
    if (type === FrameType.Reset || (canEnd && (flags & Flag.EndStream) !== 0)) this.#end(stream);
  });
  /** Highest HTTP/2 stream id seen on this connection so far. */
  #last = 0;
  /**
   * Number of bytes at the start of the next write that were already parsed: the previous write was partial, and the caller repeats
   * the rest.
   */
  #repeated = 0;

  /**
   * `onBusy` is called when the connection changes from having no requests in progress to having some, and
   * back.
   */
  constructor(private readonly conn: Conn, private readonly onBusy: (isBusy: boolean) => void) {}

  /** Number of requests whose response has not been received completely. */
  get openStreams(): number {
    return this.#open.size;
  }

  async read(buffer: Uint8Array): Promise<number | null> {
    const count = await this.conn.read(buffer);
    if (count !== null) this.#responses.push(buffer.subarray(0, count));
    return count;
  }

  async write(bytes: Uint8Array): Promise<number> {
    // Parse the outgoing bytes before writing them, because the response may arrive before the write has
    // resolved.
    this.#requests.push(bytes.subarray(this.#repeated));
    const written = await this.conn.write(bytes);
    this.#repeated = bytes.length - written;
    return written;
  }

  closeWrite(): Promise<void> {
    return this.conn.closeWrite();
  }

  close(): void {
    this.conn.close();
  }

  #begin(stream: number): void {
    this.#last = stream;
    if (this.#open.size < MAX_TRACKED) this.#open.add(stream);
    if (this.#open.size === 1) this.onBusy(true);
  }

  #end(stream: number): void {
    if (this.#open.delete(stream) && this.#open.size === 0) this.onBusy(false);
  }
}
