import { errnoOf, openCLibrary } from "../deno/c_library.ts";
import { RuntimeError } from "../lib/errors.ts";

const SYMBOLS = {
  syscall: { parameters: ["i64", "i64", "buffer", "buffer", "i64"], result: "i64" },
  close: { parameters: ["i32"], result: "i32" },
  __errno_location: { parameters: [], result: "pointer" },
} as const;

/** Number of the system call openat2(2), which is the same on every architecture. */
const SYS_OPENAT2 = 437n;
const AT_FDCWD = -100n;
/** Flag that returns a reference to a file without opening the file. Opening some files, such as devices, has side effects. */
const O_PATH = 0o10000000n;
const O_CLOEXEC = 0o2000000n;
/** Flag that treats the given directory as the root: absolute paths and links start there, and `..` cannot leave it. */
const RESOLVE_IN_ROOT = 0x10n;
/** Flag that rejects magic links such as /proc/PID/root, which can lead out of the root. */
const RESOLVE_NO_MAGICLINKS = 0x02n;
/** Flags that reject all symbolic links, and paths that leave the given directory. */
const [RESOLVE_NO_SYMLINKS, RESOLVE_BENEATH] = [0x04n, 0x08n];
const [ENOENT, EAGAIN] = [2, 11];
/**
 * Maximum number of attempts to resolve a path. openat2(2) fails with EAGAIN if the path contains `..` and another process moves
 * directories at the same time.
 */
const MAX_ATTEMPTS = 64;

const REASONS: Readonly<Record<number, string>> = {
  2: "it does not exist",
  13: "permission denied",
  20: "a part of it is not a directory",
  36: "it is too long",
  40: "it has a loop of symbolic links, or a link of /proc",
};

/** A file descriptor that refers to a file or directory without opening it for reading (`O_PATH`). Disposal closes it. */
export interface FileReference extends Disposable {
  readonly fd: number;
  /** Path under which this process and its children can access the file while the reference is open. */
  readonly path: string;
}

/** Error for a path that cannot be resolved. */
export class PathError extends RuntimeError {
  /** Error number (errno) of the failed system call. */
  readonly errno: number;

  constructor(path: string, errno: number) {
    super(
      errno === 2 || errno === 20 ? "not-found" : "precondition",
      `Cannot open "${path.slice(0, 256)}": ${REASONS[errno] ?? `error ${errno} of the kernel`}`,
    );
    this.errno = errno;
  }
}

/**
 * Opens paths that containers can change. Each path is resolved by a single system call, so that a container cannot cause path
 * traversal by concurrent changes. Use one instance for all containers, because Deno never releases the functions that `dlopen`
 * returns.
 */
export class FileReferences implements Disposable {
  readonly #library = openCLibrary(SYMBOLS);

  /** Opens a path that no container can change, following symbolic links. Throws {@linkcode PathError}. */
  openPath(path: string): FileReference {
    return this.#open(AT_FDCWD, path, 0n);
  }

  /** Opens a path that has no symbolic link: an absolute one, or one beneath `parent`. Throws {@linkcode PathError}. */
  openWithoutLinks(path: string, parent?: FileReference): FileReference {
    return parent === undefined
      ? this.#open(AT_FDCWD, path, RESOLVE_NO_SYMLINKS)
      : this.#open(BigInt(parent.fd), path, RESOLVE_NO_SYMLINKS | RESOLVE_BENEATH);
  }

  /**
   * Opens a relative path without symbolic links beneath `root`, which no container can change. Creates what is missing as
   * directories with mode 0755. Throws {@linkcode PathError}.
   */
  makeBeneath(root: string, path: string): FileReference {
    let current = this.openPath(root);
    for (const name of path.split("/").filter((each) => each !== "")) {
      using parent = current;
      try {
        current = this.openWithoutLinks(name, parent);
      } catch (error) {
        if (!(error instanceof PathError && error.errno === ENOENT)) throw error;
        Deno.mkdirSync(`${parent.path}/${name}`, { recursive: true, mode: 0o755 });
        current = this.openWithoutLinks(name, parent);
      }
    }
    return current;
  }

  /** Opens a path as a process with this root directory would. Throws {@linkcode PathError}. */
  open(root: FileReference, path: string): FileReference {
    return this.#open(BigInt(root.fd), path, RESOLVE_IN_ROOT | RESOLVE_NO_MAGICLINKS);
  }

  [Symbol.dispose](): void {
    this.#library.close();
  }

  #open(directory: bigint, path: string, resolve: bigint): FileReference {
    const { syscall, close } = this.#library.symbols;
    const name = new TextEncoder().encode(`${path}\0`);
    const how = new Uint8Array(new BigUint64Array([O_PATH | O_CLOEXEC, 0n, resolve]).buffer);
    for (let attempt = 1;; attempt++) {
      const fd = Number(syscall(SYS_OPENAT2, directory, name, how, BigInt(how.length)));
      if (fd >= 0) {
        return { fd, path: `/proc/${Deno.pid}/fd/${fd}`, [Symbol.dispose]: () => void close(fd) };
      }
      const errno = errnoOf(this.#library);
      if (errno !== EAGAIN || attempt === MAX_ATTEMPTS) throw new PathError(path, errno);
    }
  }
}
