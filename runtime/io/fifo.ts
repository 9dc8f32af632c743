import net from "node:net";
import { RuntimeError } from "../lib/errors.ts";
import type { Libc } from "./libc.ts";

/** Maximum number of pending bytes per writer. */
export const MAX_PENDING_WRITE_BYTES = 4 << 20;

/**
 * The reading end of a FIFO. Create it before the writer, because opening a FIFO for writing blocks until there is a reader. Start
 * reading only after a writer has opened the FIFO; before that, reads return end of file.
 */
export class FifoReader implements Disposable {
  readonly #libc: Libc;
  readonly #fd: number;
  #socket: net.Socket | undefined;
  #closed = false;

  constructor(libc: Libc, path: string) {
    this.#libc = libc;
    this.#fd = libc.openFifo(path, "read");
  }

  /** Yields data with backpressure until the last writer closes the FIFO or this reader is disposed. */
  async *chunks(): AsyncGenerator<Uint8Array> {
    if (this.#closed) return;
    const socket = this.#socket = new net.Socket({ fd: this.#fd, readable: true, writable: false });
    try {
      for await (const chunk of socket) yield chunk as Uint8Array;
    } catch (error) {
      if (!this.#closed) {
        throw new RuntimeError("failed", "Cannot read output: the FIFO broke", { cause: error });
      }
    } finally {
      this.#closed = true;
    }
  }

  [Symbol.dispose](): void {
    if (this.#closed) return;
    this.#closed = true;
    if (this.#socket) this.#socket.destroy();
    else this.#libc.close(this.#fd);
  }
}

/** The writing end of a FIFO. */
export class FifoWriter implements Disposable {
  readonly #socket: net.Socket;
  #closed = false;
  #pendingBytes = 0;

  /**
   * Opens the FIFO for writing. With `reader: "present"`, throws `precondition` if the FIFO has no reader; with `"absent"`, a
   * reader may open it later.
   */
  constructor(libc: Libc, path: string, options: { reader: "present" | "absent" }) {
    const fd = libc.openFifo(path, options.reader === "present" ? "write" : "both");
    this.#socket = new net.Socket({ fd, readable: false, writable: true });
    this.#socket.on("error", () => this.#closed = true);
  }

  /**
   * Resolves once the FIFO has accepted all data. Drops the data if the FIFO is closed first: a process may end without reading all
   * of its input. Throws `exhausted` if more than {@linkcode MAX_PENDING_WRITE_BYTES} would be pending.
   */
  async write(data: Uint8Array): Promise<void> {
    if (this.#closed) return;
    if (this.#pendingBytes + data.length > MAX_PENDING_WRITE_BYTES) {
      throw new RuntimeError(
        "exhausted",
        `Cannot write to stdin: more than ${MAX_PENDING_WRITE_BYTES} bytes wait`,
      );
    }
    this.#pendingBytes += data.length;
    await new Promise((resolve) => this.#socket.write(data, resolve));
    this.#pendingBytes -= data.length;
  }

  /** Closes this end once all pending data is written. */
  end(): Promise<void> {
    if (this.#closed) return Promise.resolve();
    this.#closed = true;
    return new Promise((resolve) => {
      this.#socket.once("close", () => resolve());
      this.#socket.end(() => this.#socket.destroy());
    });
  }

  [Symbol.dispose](): void {
    this.#closed = true;
    this.#socket.destroy();
  }
}
