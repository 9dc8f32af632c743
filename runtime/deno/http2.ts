import { Buffer } from "node:buffer";
import http2 from "node:http2";
import { Duplex } from "node:stream";
import { SpentBuffers } from "./spent_buffers.ts";

/** Deno's native handle of an HTTP/2 session; `node:http2` keeps it in a private property. */
interface NativeSession {
  /** Passes bytes from the socket to the HTTP/2 session, which calls its event listeners synchronously. */
  receive(data: Uint8Array): void;
  /** Writes all pending frames to the socket, by means of {@linkcode getOutgoingChunk}. */
  sendPending(): void;
  /** Returns the next bytes for the socket; empty if there are none. */
  getOutgoingChunk(): Uint8Array;
  /** Frees the session. */
  destroy(...args: unknown[]): void;
}

const NOTHING = new Uint8Array(0);
/** Size at which no further frame is added to a write, in bytes. */
const MAX_WRITE_BYTES = 512 << 10;

/**
 * Patches the prototype of native HTTP/2 sessions to defer the calls that event listeners make while the
 * session is receiving or sending. If a listener closes a session, the session is destroyed once all frames
 * are sent.
 */
export function deferCalls(prototype: NativeSession): void {
  const { receive, getOutgoingChunk, destroy } = prototype;
  /** Sessions that are receiving or sending. */
  const busy = new WeakSet<NativeSession>();
  /**
   * For each HTTP/2 session, a call of `destroy` that is postponed until the session has finished receiving
   * or sending.
   */
  const ended = new WeakMap<NativeSession, () => void>();
  const run = <T>(session: NativeSession, action: () => T): T => {
    busy.add(session);
    try {
      return action();
    } finally {
      busy.delete(session);
    }
  };
  prototype.receive = function (data) {
    try {
      run(this, () => receive.call(this, data));
    } finally {
      this.sendPending();
    }
  };
  prototype.getOutgoingChunk = function () {
    if (busy.has(this)) return NOTHING;
    const chunk = run(this, () => getOutgoingChunk.call(this));
    if (chunk.length === 0) {
      ended.get(this)?.();
      ended.delete(this);
    }
    return chunk;
  };
  prototype.destroy = function (...args) {
    if (busy.has(this)) ended.set(this, () => destroy.apply(this, args));
    else destroy.apply(this, args);
  };
}

/**
 * Patches the prototype of native HTTP/2 sessions to move bulk data with less CPU time. It joins pending frames, because
 * Deno 2.9 makes a system call for each frame of 16 KiB. And it frees the buffers that the data has passed through.
 */
export function speedUpTransfers(prototype: NativeSession): void {
  const { receive, getOutgoingChunk } = prototype;
  const spent = new SpentBuffers();
  prototype.receive = function (data) {
    spent.add(data.length);
    receive.call(this, data);
  };
  prototype.getOutgoingChunk = function () {
    const frames: Uint8Array[] = [];
    let bytes = 0;
    while (bytes < MAX_WRITE_BYTES) {
      const frame = getOutgoingChunk.call(this);
      if (frame.length === 0) break;
      frames.push(frame);
      bytes += frame.length;
    }
    const chunk = frames.length > 1 ? Buffer.concat(frames, bytes) : frames[0] ?? NOTHING;
    spent.add(bytes);
    return chunk;
  };
}

/**
 * Creates an HTTP/2 session of "node:http2" that is not connected to anything, and returns its internal
 * native handle.
 */
function nativeSession(): NativeSession {
  const createConnection = () => new Duplex({ read() {}, write: (_chunk, _encoding, done) => done() });
  const session = http2.connect("http://localhost", { createConnection });
  const found = Object.getOwnPropertySymbols(session).map((key) => Reflect.get(session, key))
    .find((value) => typeof value?.getOutgoingChunk === "function");
  if (found === undefined) {
    throw new Error('Cannot patch "node:http2": its internals differ in this version of Deno');
  }
  return found;
}

const native = nativeSession();
native.destroy();
speedUpTransfers(Object.getPrototypeOf(native));
deferCalls(Object.getPrototypeOf(native));

/**
 * `node:http2` with a workaround, so that event listeners can send data on their session and close it.
 * Importing this module applies the workaround to all sessions of the process, including those of libraries.
 *
 * While nghttp2 receives or sends, it must neither start to send nor be destroyed (denoland/deno#36788). Deno 2.9.11 checks that itself.
 * The workaround also sends pending frames, such as window updates, after each receipt. Remove it only if uploads on a busy
 * machine never stall without it.
 */
export default http2;
