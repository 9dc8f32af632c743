import { writeAll } from "../../../runtime/lib/streams.ts";
import { latin1Bytes } from "../http1/bytes.ts";
import type { BufferPool } from "./buffers.ts";
import type { WriteHalf } from "./conn.ts";

/** Destination of a body. Methods return a promise if the caller must wait for the receiver (backpressure), otherwise undefined. */
export interface ContentSink {
  /**
   * Writes part of the body. `spare` is the number of unused bytes before `bytes` in the same buffer. The
   * sink may copy buffered data into that space, to send both in one write.
   */
  write(bytes: Uint8Array, spare?: number): Promise<void> | undefined;
  /** Flushes buffered data. Callers do this before they wait for more input, and at the end of the body. */
  flush(): Promise<void> | undefined;
}

/** Maximum size of a buffered write, in bytes. Larger writes are sent directly. */
const MAX_COPIED_BYTES = 8 * 1024;

/** Buffered writer for a connection. It combines small writes, such as a message head and its body, into one. */
export class ConnectionSink implements ContentSink {
  /** The write buffer. A head may be written here directly: set `filled` to its end. */
  readonly buffer: Uint8Array<ArrayBuffer>;
  filled = 0;
  /** Whether a write was started, so that the receiver may have part of the data. */
  started = false;
  /** Whether a write has failed: the receiver has disconnected. */
  failed = false;
  /** Whether a write is pending: the receiver has not read earlier data yet. */
  isBlocked = false;

  constructor(private readonly conn: WriteHalf, private readonly pool: BufferPool, minBytes: number) {
    const buffer = pool.takeSmall();
    this.buffer = buffer.length >= minBytes ? buffer : new Uint8Array(minBytes);
    if (this.buffer !== buffer) pool.give(buffer);
  }

  write(bytes: Uint8Array, spare = 0): Promise<void> | undefined {
    if (this.fits(bytes.length)) {
      this.buffer.set(bytes, this.filled);
      this.filled += bytes.length;
      return undefined;
    }
    const held = this.filled;
    if (held > spare) return this.#through(bytes);
    const whole = new Uint8Array(bytes.buffer, bytes.byteOffset - held, held + bytes.length);
    whole.set(this.buffer.subarray(0, held));
    this.filled = 0;
    return this.#send(whole);
  }

  /** Reports whether a write of this size can be buffered without a flush. */
  fits(bytes: number): boolean {
    return bytes <= MAX_COPIED_BYTES && this.filled + bytes <= this.buffer.length;
  }

  flush(): Promise<void> | undefined {
    if (this.filled === 0) return undefined;
    const held = this.buffer.subarray(0, this.filled);
    this.filled = 0;
    return this.#send(held);
  }

  /** Returns the buffer to the pool. No write may be pending. */
  release(): void {
    this.pool.give(this.buffer);
  }

  async #through(bytes: Uint8Array): Promise<void> {
    await this.flush();
    await this.#send(bytes);
  }

  async #send(bytes: Uint8Array): Promise<void> {
    this.started = this.isBlocked = true;
    try {
      const written = await this.conn.write(bytes);
      if (written < bytes.length) await writeAll(this.conn, bytes.subarray(written));
      this.isBlocked = false;
    } catch (error) {
      this.failed = true;
      throw error;
    }
  }
}

/** Encodes each write as a chunk (RFC 9112 §7.1); `end` writes the last chunk. */
export class ChunkingSink implements ContentSink {
  constructor(private readonly inner: ContentSink) {}

  async write(bytes: Uint8Array): Promise<void> {
    if (bytes.length === 0) return;
    await this.inner.write(latin1Bytes(`${bytes.length.toString(16)}\r\n`));
    await this.inner.write(bytes);
    await this.inner.write(latin1Bytes("\r\n"));
  }

  flush(): Promise<void> | undefined {
    return this.inner.flush();
  }

  async end(): Promise<void> {
    await this.inner.write(latin1Bytes("0\r\n\r\n"));
    await this.inner.flush();
  }
}
