import net from "node:net";
import { cString, lastErrno, libc } from "../deno/c_library.ts";
import { sleep } from "../lib/async.ts";
import { CHUNK_BYTES } from "../lib/chunks.ts";
import { cannot, type RuntimeError } from "../lib/errors.ts";

/** Maximum number of pending bytes per writer. Beyond it, the sender waits. */
export const MAX_PENDING_WRITE_BYTES = 4 << 20;

/** Size of a chunk that indicates a transfer of bulk data, rather than an interactive program, in bytes. */
const BULK_BYTES = 4 << 10;
/** Capacity of a FIFO that transfers bulk data, in bytes. */
const LARGE_PIPE_BYTES = 512 << 10;
/** How long bulk data collects in a FIFO before the next read, in milliseconds. containerd's shim writes small chunks. */
const COLLECT_MS = 1;
/** Shared by all readers, which copy their data at once. */
const READ_BUFFER = new Uint8Array(CHUNK_BYTES);

/**
 * The reading end of a FIFO. Create it before the writer, because opening a FIFO for writing blocks until there is a reader. Start
 * reading only after a writer has opened the FIFO; before that, reads return end of file.
 */
export class FifoReader implements Disposable {
  readonly #fd: number;
  readonly #collects: boolean;
  #socket: net.Socket | undefined;
  #isLarge = false;
  #closed = false;

  /** Without `collects`, the reader never waits for more bulk data, which suits a writer of large chunks. */
  constructor(path: string, { collects = true } = {}) {
    this.#collects = collects;
    this.#fd = openFifo(path, "read");
  }

  /** Yields data with backpressure until the last writer closes the FIFO or this reader is disposed. */
  async *chunks(): AsyncGenerator<Uint8Array> {
    if (this.#closed) return;
    let next = Promise.withResolvers<Uint8Array | undefined>();
    const callback = (count: number) => {
      next.resolve(READ_BUFFER.slice(0, count));
      return false; // pauses the socket
    };
    const options = {
      fd: this.#fd,
      readable: true,
      writable: false,
      onread: { buffer: READ_BUFFER, callback },
    };
    const socket = this.#socket = new net.Socket(options);
    socket.on("error", () => {}).on("close", () => next.resolve(undefined));
    try {
      for (let chunk; (chunk = await next.promise); socket.resume()) {
        next = Promise.withResolvers();
        if (chunk.length >= BULK_BYTES) this.#enlarge();
        yield chunk;
        const isSmallBulk = chunk.length >= BULK_BYTES && chunk.length < CHUNK_BYTES / 2;
        if (isSmallBulk && this.#collects) await sleep(COLLECT_MS);
        if (socket.destroyed) break;
      }
      if (socket.errored && !this.#closed) {
        throw cannot("read output", "failed", "the FIFO broke", { cause: socket.errored });
      }
    } finally {
      this[Symbol.dispose]();
    }
  }

  #enlarge(): void {
    if (!this.#isLarge && !this.#socket?.destroyed) enlargePipe(this.#fd);
    this.#isLarge = true;
  }

  [Symbol.dispose](): void {
    if (this.#closed) return;
    this.#closed = true;
    if (this.#socket) this.#socket.destroy();
    else libc.close(this.#fd);
  }
}

/** The writing end of a FIFO. */
export class FifoWriter implements Disposable {
  readonly #fd: number;
  readonly #socket: net.Socket;
  #isLarge = false;
  #closed = false;
  #pendingBytes = 0;

  /**
   * Opens the FIFO for writing. With `reader: "present"`, throws `precondition` if the FIFO has no reader.
   * With `reader: "absent"`, the FIFO needs no reader yet, and one may open it later.
   */
  constructor(path: string, options: { reader: "present" | "absent" }) {
    const fd = this.#fd = openFifo(path, options.reader === "present" ? "write" : "both");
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
      throw cannot("write to stdin", "exhausted", `more than ${MAX_PENDING_WRITE_BYTES} bytes are pending`);
    }
    if (!this.#isLarge && data.length >= BULK_BYTES) {
      this.#isLarge = true;
      enlargePipe(this.#fd);
    }
    this.#pendingBytes += data.length;
    await new Promise((resolve) => this.#socket.write(data, resolve));
    this.#pendingBytes -= data.length;
    this.#closeIfEnded();
  }

  /** Closes the writing end of the FIFO once all pending data is written. */
  end(): Promise<void> {
    if (this.#closed) return Promise.resolve();
    this.#closed = true;
    return new Promise((resolve) => {
      this.#socket.once("close", () => resolve());
      this.#closeIfEnded();
    });
  }

  /**
   * Destroys the socket once it is closed and all data is written. This replaces `socket.end`, because Deno
   * never frees a socket that is destroyed during its shutdown.
   */
  #closeIfEnded(): void {
    if (this.#closed && this.#pendingBytes === 0) this.#socket.destroy();
  }

  [Symbol.dispose](): void {
    this.#closed = true;
    this.#socket.destroy();
  }
}

/** Flags for opening FIFOs: non-blocking, and not inherited by child processes. */
const O_NONBLOCK = 0o4000;
const O_CLOEXEC = 0o2000000;
const ACCESS = { read: 0o0, write: 0o1, both: 0o2 } as const;

const F_SETPIPE_SZ = 1031;

const ENXIO = 6;
const ENFILE = 23;
const EMFILE = 24;
const ENOSPC = 28;

/** Creates a FIFO that only its owner can use. */
export function makeFifo(path: string): void {
  if (libc.mkfifo(cString(path), 0o600) !== 0) throw systemError(`make FIFO "${path}"`);
}

/**
 * Opens a FIFO without blocking and returns its descriptor. The caller must close it or pass it to a socket. With `Deno.open`,
 * the opening and each read could block a thread of Deno's pool.
 *
 * - `read`: reads return end of file until the FIFO has a writer.
 * - `write`: throws `precondition` if the FIFO has no reader.
 * - `both`: succeeds even if no other process has opened the FIFO.
 */
export function openFifo(path: string, access: keyof typeof ACCESS): number {
  const fd = libc.open(cString(path), ACCESS[access] | O_NONBLOCK | O_CLOEXEC);
  if (fd < 0) throw systemError(`open FIFO "${path}"`);
  return fd;
}

/** Raises the capacity of a FIFO. If the kernel refuses, the transfer only takes more CPU time. */
function enlargePipe(fd: number): void {
  libc.fcntl(fd, F_SETPIPE_SZ, LARGE_PIPE_BYTES);
}

function systemError(action: string): RuntimeError {
  const errno = lastErrno();
  if (errno === ENXIO) return cannot(action, "precondition", "nobody reads it");
  const exhausted = errno === EMFILE || errno === ENFILE || errno === ENOSPC;
  return cannot(action, exhausted ? "exhausted" : "failed", `system error (errno ${errno})`);
}
