import { RuntimeError } from "../lib/errors.ts";
import { cString, openCLibrary } from "../deno/c_library.ts";

/** Flags for opening FIFOs: non-blocking, and not inherited by child processes. */
const O_NONBLOCK = 0o4000;
const O_CLOEXEC = 0o2000000;
const ACCESS = { read: 0o0, write: 0o1, both: 0o2 } as const;

const SYMBOLS = {
  open: { parameters: ["buffer", "i32", "i32"], result: "i32" },
  close: { parameters: ["i32"], result: "i32" },
  mkfifo: { parameters: ["buffer", "u32"], result: "i32" },
  __errno_location: { parameters: [], result: "pointer" },
} as const;

const ENXIO = 6;
const ENFILE = 23;
const EMFILE = 24;
const ENOSPC = 28;

/**
 * Bindings to the C library that create FIFOs and open them with O_NONBLOCK, so that `net.Socket` can poll them. `Deno.open` is not
 * suitable, because opening the FIFO and each read could block a thread of Deno's pool.
 */
export class Libc implements Disposable {
  readonly #library = openCLibrary(SYMBOLS);

  /** Creates a FIFO that only its owner can use. */
  makeFifo(path: string): void {
    if (this.#library.symbols.mkfifo(cString(path), 0o600) !== 0) throw this.#error(`make FIFO "${path}"`);
  }

  /**
   * Opens a FIFO without blocking and returns its descriptor. The caller must close it or pass it to a socket.
   *
   * - `read`: reads return end of file until the FIFO has a writer.
   * - `write`: throws `precondition` if the FIFO has no reader.
   * - `both`: succeeds even if no other process has opened the FIFO.
   */
  openFifo(path: string, access: keyof typeof ACCESS): number {
    const fd = this.#library.symbols.open(cString(path), ACCESS[access] | O_NONBLOCK | O_CLOEXEC, 0);
    if (fd < 0) throw this.#error(`open FIFO "${path}"`);
    return fd;
  }

  /** Closes a descriptor of {@linkcode openFifo}. */
  close(fd: number): void {
    this.#library.symbols.close(fd);
  }

  [Symbol.dispose](): void {
    this.#library.close();
  }

  #error(action: string): RuntimeError {
    const location = this.#library.symbols.__errno_location();
    const errno = location === null ? 0 : new Deno.UnsafePointerView(location).getInt32();
    if (errno === ENXIO) return new RuntimeError("precondition", `Cannot ${action}: nobody reads it`);
    const exhausted = errno === EMFILE || errno === ENFILE || errno === ENOSPC;
    return new RuntimeError(
      exhausted ? "exhausted" : "failed",
      `Cannot ${action}: error ${errno} of the kernel`,
    );
  }
}
