import type { Socket } from "node:net";
import type { ByteStream } from "./transport.ts";

/**
 * Adapts a `node:net` socket to {@linkcode ByteStream}, and takes ownership of the socket. Needed for
 * `SocketTransport.accept` if another listener owns the TCP port and passes memberlist's connections to the transport.
 *
 * - Data is read only on demand (backpressure), so that a peer cannot fill memory.
 * - A write resolves when the kernel has accepted the data.
 * - A peer that half-closes the connection after its request still receives the response.
 */
export function nodeStream(socket: Socket): ByteStream {
  return new NodeStream(socket);
}

class NodeStream implements ByteStream {
  readonly #socket: Socket;
  #error: Error | undefined;
  #ended = false;
  #closed = false;
  /** Wakes the pending `read`. Undefined if no read is pending. */
  #wake: (() => void) | undefined;

  constructor(socket: Socket) {
    this.#socket = socket;
    // By default, Node.js closes the local half of a connection as soon as the peer has closed the remote
    // half.
    socket.allowHalfOpen = true;
    socket.setNoDelay(true);
    const wake = () => this.#wake?.();
    socket.on("readable", wake);
    socket.on("end", () => {
      this.#ended = true;
      wake();
    });
    // This listener is never removed, because an unhandled error event would crash the process.
    socket.on("error", (error) => {
      this.#error ??= error;
      wake();
    });
    socket.on("close", wake);
  }

  async read(into: Uint8Array): Promise<number | null> {
    if (into.length === 0) return 0;
    if (this.#wake !== undefined) throw new Error("Cannot read stream: another read waits");
    for (;;) {
      this.#check("read");
      const socket = this.#socket;
      // `read` is called even if the buffer is empty, because the socket reports the end of the stream only then.
      const bytes: Uint8Array | null = socket.read(Math.min(into.length, socket.readableLength) || undefined);
      if (bytes !== null) {
        into.set(bytes);
        return bytes.length;
      }
      if (this.#ended || socket.readableEnded) return null;
      if (socket.destroyed) throw new Error("Cannot read stream: it was cut off");
      await new Promise<void>((resolve) => this.#wake = resolve);
      this.#wake = undefined;
    }
  }

  async write(bytes: Uint8Array): Promise<number> {
    this.#check("write");
    const { promise, resolve, reject } = Promise.withResolvers<void>();
    const socket = this.#socket;
    const gone = () => reject(this.#error ?? new Error("Cannot write stream: it was cut off"));
    socket.once("close", gone);
    try {
      if (socket.destroyed) gone();
      else socket.write(bytes, (error) => error ? reject(error) : resolve());
      await promise;
    } catch (error) {
      this.#check("write");
      throw error;
    } finally {
      socket.off("close", gone);
    }
    return bytes.length;
  }

  close(): void {
    if (this.#closed) return;
    this.#closed = true;
    const socket = this.#socket;
    // If the kernel has not accepted all data, the peer is not reading: do not wait for it.
    if (socket.writableLength > 0) socket.destroy();
    else socket.destroySoon();
    this.#wake?.();
  }

  #check(action: string): void {
    if (this.#closed) throw new Error(`Cannot ${action} stream: it is closed`);
    if (this.#error !== undefined) throw this.#error;
  }
}
