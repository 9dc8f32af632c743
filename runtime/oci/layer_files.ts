import { RuntimeError } from "../lib/errors.ts";
import { cString, errnoOf, openCLibrary } from "../deno/c_library.ts";

const SYMBOLS = {
  open: { parameters: ["buffer", "i32", "i32"], result: "i32" },
  close: { parameters: ["i32"], result: "i32" },
  syscall: { parameters: ["i64", "i64", "buffer", "buffer", "usize"], result: "i64" },
  readlinkat: { parameters: ["i32", "buffer", "buffer", "usize"], result: "isize" },
  getxattr: { parameters: ["buffer", "buffer", "buffer", "usize"], result: "isize" },
  __errno_location: { parameters: [], result: "pointer" },
} as const;

/** Number of the system call openat2(2), the same on every architecture. */
const SYS_OPENAT2 = 437n;
const O_CLOEXEC = 0o2000000;
const O_PATH = 0o10000000;
const [O_DIRECTORY, O_NOFOLLOW] = Deno.build.arch === "aarch64" ? [0o40000, 0o100000] : [0o200000, 0o400000];
/** Flags of openat2(2): RESOLVE_NO_XDEV, RESOLVE_NO_SYMLINKS and RESOLVE_BENEATH. */
const RESOLVE = 0x01n | 0x04n | 0x08n;
const [ENOENT, ENOTDIR] = [2, 20];
const MAX_PATH_BYTES = 4_096;

/** Extended attributes that mark a directory as opaque in overlayfs: it hides directories of the same name in lower layers. */
const OPAQUE_ATTRIBUTES = ["trusted.overlay.opaque", "user.overlay.opaque"];

/**
 * Handle of a file, directory or symbolic link in a layer: an O_PATH descriptor, which identifies the file but cannot read it.
 * Disposal closes the descriptor.
 */
export interface LayerFile extends Disposable {
  /** Path in /proc/self/fd. It refers to the same file even after the file is renamed. */
  readonly path: string;
}

/**
 * Finds files in the layers of a container. Prevents path traversal: never follows links or leaves the layer, even while the
 * container changes its files. Uses openat2(2) of the C library, because Deno has no equivalent.
 *
 * Use one instance for all containers, because Deno never releases the memory of functions from `dlopen`.
 */
export class LayerFiles implements Disposable {
  readonly #library = openCLibrary(SYMBOLS);

  /**
   * Finds a file by its path relative to the layer. Only the last component may be a symbolic link, which is
   * not followed. Returns undefined if the file does not exist. Throws `failed` if another component is a
   * symbolic link.
   */
  find(layer: string, path: string): LayerFile | undefined {
    const { open, close, syscall } = this.#library.symbols;
    const root = open(cString(layer), O_PATH | O_DIRECTORY | O_CLOEXEC, 0);
    if (root < 0) return this.#failed(layer);
    try {
      const how = new BigUint64Array([BigInt(O_PATH | O_NOFOLLOW | O_CLOEXEC), 0n, RESOLVE]);
      const bytes = new Uint8Array(how.buffer);
      const fd = Number(syscall(SYS_OPENAT2, BigInt(root), cString(path), bytes, BigInt(bytes.length)));
      if (fd < 0) return this.#failed(path);
      return { path: `/proc/self/fd/${fd}`, [Symbol.dispose]: () => void close(fd) };
    } finally {
      close(root);
    }
  }

  /** Returns the target of a symbolic link. Throws `failed` for other files. */
  readLink(file: LayerFile): string {
    const buffer = new Uint8Array(MAX_PATH_BYTES);
    const fd = Number(file.path.slice(file.path.lastIndexOf("/") + 1));
    const length = this.#library.symbols.readlinkat(fd, cString(""), buffer, BigInt(buffer.length));
    if (length < 0n) throw new RuntimeError("failed", "Cannot read a symbolic link of the container");
    return new TextDecoder().decode(buffer.subarray(0, Number(length)));
  }

  /** Reports whether a directory is opaque: it hides directories of the same name in lower layers. */
  isOpaque(directory: LayerFile): boolean {
    const value = new Uint8Array(1);
    return OPAQUE_ATTRIBUTES.some((name) => {
      const length = this.#library.symbols.getxattr(cString(directory.path), cString(name), value, 1n);
      return length === 1n && value[0] === "y".charCodeAt(0);
    });
  }

  [Symbol.dispose](): void {
    this.#library.close();
  }

  #failed(path: string): undefined {
    const errno = errnoOf(this.#library);
    if (errno === ENOENT || errno === ENOTDIR) return undefined;
    throw new RuntimeError("failed", `Cannot open "${path}" of the container: error ${errno} of the kernel`);
  }
}
