import type { Socket } from "node:net";
import { nodeModule } from "./modules.ts";

/** The methods of a TCP connection that `Deno.TcpConn` and {@linkcode BoundConn} have in common. */
export type TcpStream = Pick<
  Deno.TcpConn,
  "read" | "write" | "closeWrite" | "close" | "setNoDelay" | "setKeepAlive"
>;

/** Maps Node's error codes to Deno's error classes. */
const ERRORS: Readonly<Record<string, new (message: string) => Error>> = {
  ECONNREFUSED: Deno.errors.ConnectionRefused,
  ECONNRESET: Deno.errors.ConnectionReset,
  EPIPE: Deno.errors.BrokenPipe,
  ETIMEDOUT: Deno.errors.TimedOut,
};

/**
 * Opens a TCP connection from `source`, an IPv4 address of this machine. Rejects like `Deno.connect`, or with the reason of `signal`.
 *
 * In Deno 2.9, only `node:net` can choose the source. Remove when `Deno.connect` has an option for it.
 */
export async function connectFrom(
  source: string,
  { hostname, port, signal }: { hostname: string; port: number; signal: AbortSignal },
): Promise<BoundConn> {
  signal.throwIfAborted();
  const socket = nodeModule("node:net")
    .connect({ host: hostname, port, localAddress: source, allowHalfOpen: true });
  const conn = new BoundConn(socket);
  try {
    await nodeModule("node:events").once(socket, "connect", { signal });
    return conn;
  } catch (error) {
    conn.close();
    signal.throwIfAborted();
    throw denoError(error as Error);
  }
}

/** Wraps a Node socket in the interface of Deno's connections. At most one read may be pending. */
export class BoundConn implements TcpStream {
  /** Received bytes that did not fit the buffer of the last read. */
  #rest: Uint8Array | null = null;
  /** Resumes the pending read. */
  #wake?: () => void;

  constructor(private readonly socket: Socket) {
    for (const event of ["readable", "end", "error", "close"]) socket.on(event, () => this.#wake?.());
  }

  async read(buffer: Uint8Array): Promise<number | null> {
    const { socket } = this;
    for (;;) {
      const bytes: Uint8Array | null = this.#rest ?? socket.read();
      if (bytes !== null) {
        const count = Math.min(bytes.length, buffer.length);
        buffer.set(bytes.subarray(0, count));
        this.#rest = count < bytes.length ? bytes.subarray(count) : null;
        return count;
      }
      if (socket.readableEnded) return null;
      if (socket.errored) throw denoError(socket.errored);
      if (socket.destroyed) throw new Deno.errors.Interrupted("the connection was closed");
      await new Promise<void>((resolve) => this.#wake = resolve);
    }
  }

  write(bytes: Uint8Array): Promise<number> {
    return new Promise((resolve, reject) => {
      this.socket.write(bytes, (error) => error ? reject(denoError(error)) : resolve(bytes.length));
    });
  }

  closeWrite(): Promise<void> {
    return new Promise((resolve) => this.socket.end(() => resolve()));
  }

  close(): void {
    this.socket.destroy();
  }

  /** Closes the connection with a reset (RST). If the write side is already shut down, closes it normally. */
  reset(): void {
    if (this.socket.writable) this.socket.resetAndDestroy();
    else this.close();
  }

  setNoDelay(isOn = true): void {
    this.socket.setNoDelay(isOn);
  }

  setKeepAlive(isOn = true): void {
    this.socket.setKeepAlive(isOn);
  }
}

function denoError(error: Error & { code?: string }): Error {
  const Class = ERRORS[error.code ?? ""];
  return Class === undefined ? error : new Class(error.message);
}
