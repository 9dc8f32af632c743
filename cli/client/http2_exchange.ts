import { joinBytes } from "../../agent/proxy/http1/bytes.ts";
import {
  encodeFrame,
  encodeHeaders,
  encodeNumbers,
  encodeSettings,
  Flag,
  type Frame,
  FrameType,
  HEADER_BYTES,
  MAX_PAYLOAD_BYTES,
  PREFACE,
  putFrameHeader,
  readFrame,
  readSettings,
  Setting,
} from "../../agent/proxy/http2/frames.ts";
import { encodeFields, type HeaderField, HpackDecoder } from "../../agent/proxy/http2/hpack.ts";
import { SpentBuffers } from "../../runtime/deno/spent_buffers.ts";
import { uint32At } from "../../runtime/lib/elements.ts";
import { writeAll } from "../../runtime/lib/streams.ts";

/** Id of the connection's only stream. */
const STREAM = 1;
/** Size of the flow-control windows until a side announces another (RFC 9113 §6.9.2), in bytes. */
const DEFAULT_WINDOW_BYTES = 65_535;
/** Maximum of the response's body that is buffered until the caller reads it, in bytes. */
export const WINDOW_BYTES = 1 << 20;
/** Size of the buffers that the response is read into, one after the other. */
const READ_BYTES = 32 * MAX_PAYLOAD_BYTES;
const HEADER_LIMITS = { maxHeaders: 256, maxHeadBytes: 1 << 20 };
/** First byte of a TLS alert, with which a TLS server responds to anything but TLS. */
const TLS_ALERT = 21;

/** Thrown if the server accepts only TLS. */
export class TlsRequiredError extends Error {}

/** A part of a response: its headers, a piece of its body, or its trailers. */
export type ResponsePart = HeaderField[] | Uint8Array;

/**
 * One request and its response over HTTP/2 without TLS, on a connection of their own. Both bodies can be
 * streamed at the same time. The server must be an agent, because padded frames are not supported.
 *
 * Deno has two clients for HTTP/2, `fetch` and `node:http2`. It compiles their code at every start, which takes
 * longer than a short command's calls.
 */
export class Http2Exchange {
  readonly #conn: Deno.Conn;
  readonly #onClose = new DisposableStack();
  readonly #decoder = new HpackDecoder(HEADER_LIMITS);
  readonly #spent = new SpentBuffers();
  readonly #unread: ResponsePart[] = [];
  /** The fragments of a header block that is still incomplete. */
  readonly #fragments: Uint8Array[] = [];
  /** How many more bytes of the request's body the server accepts. */
  readonly #windows = { connection: DEFAULT_WINDOW_BYTES, stream: DEFAULT_WINDOW_BYTES };
  #initialWindowBytes = DEFAULT_WINDOW_BYTES;
  #maxPayloadBytes = MAX_PAYLOAD_BYTES;
  /** Reused for each piece of the request's body, which follows the room for a frame's header. */
  #outgoing = new Uint8Array(0);
  #hasLastFrame = false;
  #isPingPending = false;
  /** Set once the connection is closed. It has no error if the response is complete. */
  #end?: { error?: Error };
  #changed = Promise.withResolvers<void>();
  #written = Promise.resolve();

  constructor(conn: Deno.Conn) {
    this.#conn = conn;
  }

  /** Sends the request's headers, and starts to receive. */
  start(headers: readonly HeaderField[]): void {
    void this.#write(
      PREFACE,
      encodeSettings([[Setting.EnablePush, 0], [Setting.InitialWindowSize, WINDOW_BYTES]]),
      encodeNumbers(FrameType.WindowUpdate, 0, WINDOW_BYTES - DEFAULT_WINDOW_BYTES),
      encodeHeaders(STREAM, encodeFields(headers), false),
    );
    this.#receive().catch((error) => this.close(error));
  }

  /**
   * Sends the concatenation of `parts` as a piece of the request's body, and waits until the server has room for
   * it. Returns false if the connection is closed. Calls must not overlap.
   */
  async send(...parts: Uint8Array[]): Promise<boolean> {
    const windows = this.#windows;
    const length = parts.reduce((sum, part) => sum + part.length, HEADER_BYTES);
    if (this.#outgoing.length < length) this.#outgoing = new Uint8Array(length);
    let filled = HEADER_BYTES;
    for (const part of parts) {
      this.#outgoing.set(part, filled);
      filled += part.length;
    }
    this.#spent.add(length);
    for (let at = HEADER_BYTES; at < length && this.#end === undefined;) {
      const count = Math.min(length - at, windows.connection, windows.stream, this.#maxPayloadBytes);
      if (count <= 0) {
        await this.#changed.promise;
        continue;
      }
      windows.connection -= count;
      windows.stream -= count;
      // The header overwrites bytes that have been sent.
      await this.#write(dataFrame(this.#outgoing.subarray(at - HEADER_BYTES, at + count)));
      at += count;
    }
    return this.#end === undefined;
  }

  /** Ends the request's body. */
  endRequest(): Promise<void> {
    return this.#write(dataFrame(new Uint8Array(HEADER_BYTES), Flag.EndStream));
  }

  /** Yields the parts of the response. Throws if the connection is closed before the response is complete. */
  async *response(): AsyncGenerator<ResponsePart> {
    let readBytes = 0;
    while (this.#unread.length > 0 || this.#end === undefined) {
      const part = this.#unread.shift();
      if (part === undefined) await this.#changed.promise;
      else yield part;
      if (part instanceof Uint8Array) readBytes += part.length;
      if (readBytes >= WINDOW_BYTES / 2) {
        void this.#write(...[0, STREAM].map((id) => encodeNumbers(FrameType.WindowUpdate, id, readBytes)));
        readBytes = 0;
      }
    }
    if (this.#end.error !== undefined) throw this.#end.error;
  }

  /** Sends a ping. Returns false instead if the server has not responded to the previous one. */
  ping(): boolean {
    if (this.#isPingPending) return false;
    this.#isPingPending = true;
    void this.#write(encodeFrame({ type: FrameType.Ping, flags: 0, stream: 0, payload: new Uint8Array(8) }));
    return true;
  }

  /** Calls `action` when the connection is closed. */
  onClose(action: () => void): void {
    this.#onClose.defer(action);
  }

  /** Closes the connection, which cancels the request. {@linkcode response} throws `error` after the parts received so far. */
  close(error?: Error): void {
    if (this.#end !== undefined) return;
    this.#end = { error };
    this.#conn.close();
    this.#onClose.dispose();
    this.#changed.resolve();
  }

  async #receive(): Promise<void> {
    let buffer = new Uint8Array(READ_BYTES);
    let filled = 0;
    let at = 0;
    for (let isFirst = true; this.#end === undefined; isFirst = false) {
      const count = await this.#conn.read(buffer.subarray(filled)).catch(() => null);
      if (count === null) throw closedEarly();
      if (isFirst && buffer[0] === TLS_ALERT) throw new TlsRequiredError("it accepts only TLS");
      filled += count;
      this.#spent.add(count);
      for (let frame; (frame = readFrame(buffer, at, filled)); at += HEADER_BYTES + frame.payload.length) {
        this.#handle(frame);
      }
      if (buffer.length - at < HEADER_BYTES + MAX_PAYLOAD_BYTES) {
        // The payloads are views of the buffer, so it cannot be reused.
        const incomplete = buffer.subarray(at, filled);
        buffer = new Uint8Array(READ_BYTES);
        buffer.set(incomplete);
        [at, filled] = [0, incomplete.length];
      }
      this.#changed.resolve();
      this.#changed = Promise.withResolvers();
    }
  }

  /** Ignores GOAWAY, because the server then either completes the response or closes the connection. */
  #handle(frame: Frame): void {
    const { type, flags, stream, payload } = frame;
    const isAck = (flags & Flag.Ack) !== 0;
    switch (type) {
      case FrameType.Data:
      case FrameType.Headers:
      case FrameType.Continuation:
        return this.#collect(frame);
      case FrameType.WindowUpdate:
        this.#windows[stream === 0 ? "connection" : "stream"] += uint32At(payload, 0);
        return;
      case FrameType.Settings:
        return isAck ? undefined : this.#applySettings(payload);
      case FrameType.Ping:
        if (isAck) this.#isPingPending = false;
        else void this.#write(encodeFrame({ ...frame, flags: Flag.Ack }));
        return;
      case FrameType.Reset:
        return this.close(closedEarly());
    }
  }

  #collect({ type, flags, payload }: Frame): void {
    if ((flags & Flag.Padded) !== 0) throw new Error("the response has padding, which no agent sends");
    (type === FrameType.Data ? this.#unread : this.#fragments).push(payload);
    if ((flags & Flag.EndHeaders) !== 0) {
      const fields = this.#decoder.decode(joinBytes(this.#fragments.splice(0)));
      if (fields === undefined) throw new Error("the headers of the response are too large");
      this.#unread.push(fields);
    }
    // The frame that ends the stream can be followed by the rest of its header block.
    this.#hasLastFrame ||= (flags & Flag.EndStream) !== 0;
    if (this.#hasLastFrame && this.#fragments.length === 0) this.close();
  }

  #applySettings(payload: Uint8Array): void {
    for (const [id, value] of readSettings(payload)) {
      if (id === Setting.MaxFrameSize) this.#maxPayloadBytes = value;
      if (id !== Setting.InitialWindowSize) continue;
      this.#windows.stream += value - this.#initialWindowBytes;
      this.#initialWindowBytes = value;
    }
    const ack = { type: FrameType.Settings, flags: Flag.Ack, stream: 0, payload: new Uint8Array(0) };
    void this.#write(encodeFrame(ack));
  }

  /** Writes frames after all earlier ones. Never rejects, because reading notices a broken connection too. */
  #write(...frames: Uint8Array[]): Promise<void> {
    const write = () => this.#end === undefined ? writeAll(this.#conn, joinBytes(frames)) : undefined;
    return this.#written = this.#written.then(write).catch(() => {});
  }
}

/** Turns bytes into a DATA frame, by overwriting the first ones with its header. */
function dataFrame(bytes: Uint8Array, flags = 0): Uint8Array {
  return putFrameHeader(bytes, { type: FrameType.Data, flags, stream: STREAM });
}

function closedEarly(): Error {
  return new Error("it was closed before the response was complete");
}
