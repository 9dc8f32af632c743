import { Buffer } from "node:buffer";
import http2 from "node:http2";
import { Duplex } from "node:stream";
import { SpentBuffers } from "./spent_buffers.ts";

/** Deno's native handle of an HTTP/2 session; `node:http2` keeps it in a private property. */
interface NativeSession {
  /** Passes bytes from the socket to the HTTP/2 session, which calls its event listeners synchronously. */
  receive(data: Uint8Array): void;
  /** Returns the next bytes for the socket; empty if there are none. */
  getOutgoingChunk(): Uint8Array;
  /** Frees the session. */
  destroy(): void;
}

const NOTHING = new Uint8Array(0);
/** Size at which no further frame is added to a write, in bytes. */
const MAX_WRITE_BYTES = 512 << 10;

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

/**
 * `node:http2` with faster transfers. Importing this module changes all sessions of the process, including those of libraries.
 * Remove when Deno joins frames itself.
 */
export default http2;
