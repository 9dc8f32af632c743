/**
 * The only way in which the agent accesses untrusted directory trees: the files of a container or an image, a
 * volume, an allowed host directory, or a file system that another node has written to a mirror. A path into
 * such a tree could lead anywhere on the host through symbolic links. Code that works in such a tree
 * therefore takes a {@linkcode ForeignFile}, which cannot be constructed from a string. Programs that walk a
 * whole tree run in the sandbox of `runtime/volumes/sandbox.ts` instead. The calls are synchronous, so a tree that
 * may include a network file system needs `held_paths.ts`.
 *
 * @module
 */

import { open } from "node:fs/promises";
import { dirname } from "node:path";
import { cString, lastErrno, libc, libcAsync, transientCString } from "../deno/c_library.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { ignoreMissing, isSameMount, syncDirectory, syncFileSystem } from "../lib/files.ts";

/** Number of the system call openat2(2), which is the same on every architecture. */
const SYS_OPENAT2 = 437n;
const AT_FDCWD = -100n;
/** Flag that returns a reference to a file without opening the file. Opening some files, such as devices, has side effects. */
const O_PATH = 0o10000000n;
const O_CLOEXEC = 0o2000000n;
const O_NOFOLLOW = Deno.build.arch === "aarch64" ? 0o100000n : 0o400000n;
/** Flag that treats the given directory as the root: absolute paths and links start there, and `..` cannot leave it. */
const RESOLVE_IN_ROOT = 0x10n;
/** Flag that rejects magic links such as /proc/PID/root, which can lead out of the root. */
const RESOLVE_NO_MAGICLINKS = 0x02n;
/** Flags that reject mount points, all symbolic links, and paths that leave the given directory. */
const [RESOLVE_NO_XDEV, RESOLVE_NO_SYMLINKS, RESOLVE_BENEATH] = [0x01n, 0x04n, 0x08n];
const [ENOENT, EAGAIN] = [2, 11];
const MAX_PATH_BYTES = 4_096;
/**
 * Maximum number of attempts to resolve a path. openat2(2) fails with EAGAIN if the path contains `..` and another process moves
 * directories at the same time.
 */
const MAX_ATTEMPTS = 64;

/** The arguments of openat2(2) for each way to resolve a path; see the methods of {@linkcode ForeignFile}. */
export const OPENAT2 = {
  call: SYS_OPENAT2,
  flags: O_PATH | O_CLOEXEC,
  beneath: RESOLVE_NO_SYMLINKS | RESOLVE_BENEATH,
  inRoot: RESOLVE_IN_ROOT | RESOLVE_NO_MAGICLINKS,
  unresolved: { resolve: RESOLVE_NO_SYMLINKS | RESOLVE_BENEATH | RESOLVE_NO_XDEV, flags: O_NOFOLLOW },
} as const;

/** The argument `struct open_how` of openat2(2): flags, mode and resolve. Allocating it costs as much as the call. */
const OPEN_HOW = new BigUint64Array(3);

const REASONS: Readonly<Record<number, string>> = {
  2: "it does not exist",
  13: "permission denied",
  20: "a part of it is not a directory",
  36: "it is too long",
  40: "it has a loop of symbolic links, or a link of /proc",
};

/** Error for a path that cannot be resolved. */
export class PathError extends RuntimeError {
  /** Error number (errno) of the failed system call. */
  readonly errno: number;

  constructor(path: string, errno: number) {
    super(
      errno === 2 || errno === 20 ? "not-found" : "precondition",
      REASONS[errno] ?? `system error (errno ${errno})`,
      { action: `open "${path.slice(0, 256)}"` },
    );
    this.errno = errno;
  }
}

/**
 * Opens the root of an untrusted tree. Symbolic links in `ownPath` are followed, so only the host's root user
 * may be able to modify that path. Throws {@linkcode PathError}.
 */
export function openRoot(ownPath: string): ForeignFile {
  return openAt({ directory: AT_FDCWD, path: ownPath, resolve: 0n });
}

/** Opens an absolute host path. Throws {@linkcode PathError}, also if the path contains a symbolic link. */
export function openWithoutLinks(path: string): ForeignFile {
  return openAt({ directory: AT_FDCWD, path, resolve: RESOLVE_NO_SYMLINKS });
}

/**
 * A file or directory in an untrusted tree, referenced by an `O_PATH` descriptor, which cannot read it.
 * Disposal closes the descriptor. Each path is resolved by a single system call, so concurrent changes of the
 * tree cannot redirect it.
 *
 * Methods that open a path throw {@linkcode PathError}. Methods that take the `name` of a directory entry
 * never follow a symbolic link, and throw `invalid` if the name is a path.
 */
class ForeignFile implements Disposable {
  constructor(readonly fd: number) {}

  /**
   * Path in /proc at which this process and its children can access exactly this file until disposal. Do not
   * append further components to the path.
   */
  get path(): string {
    return `/proc/${Deno.pid}/fd/${this.fd}`;
  }

  /**
   * Opens a relative path beneath this directory, and rejects any symbolic link in it. A path that is given
   * as bytes need not be UTF-8.
   */
  open(path: string | Uint8Array): ForeignFile {
    return this.#open(path, OPENAT2.beneath);
  }

  /**
   * Opens a path below this directory without following symbolic links or crossing mount points. If the last
   * component is a symbolic link, opens the link itself.
   */
  openUnresolved(path: string): ForeignFile {
    return this.#open(path, OPENAT2.unresolved.resolve, OPENAT2.unresolved.flags);
  }

  /** Opens a path as if this directory were the root directory of the process. */
  openInRoot(path: string): ForeignFile {
    return this.#open(path, OPENAT2.inRoot);
  }

  /**
   * Opens a path below this directory, like {@linkcode open}. Creates missing components as directories with
   * mode 0755.
   */
  openOrCreate(path: string): ForeignFile {
    let current = this.open(".");
    for (const name of path.split("/").filter((each) => each !== "")) {
      using parent = current;
      try {
        current = parent.open(name);
      } catch (error) {
        if (!(error instanceof PathError && error.errno === ENOENT)) throw error;
        Deno.mkdirSync(parent.#entry(name), { recursive: true, mode: 0o755 });
        current = parent.open(name);
      }
    }
    return current;
  }

  /** Returns the status of a directory entry, or undefined if it does not exist. */
  stat(name: string): Promise<Deno.FileInfo | undefined> {
    return Deno.lstat(this.#entry(name)).catch(ignoreMissing);
  }

  /** Creates a subdirectory with mode 0755. */
  async makeDirectory(name: string): Promise<void> {
    await Deno.mkdir(this.#entry(name));
    using created = this.open(name);
    await Deno.chmod(created.path, 0o755);
  }

  /** Renames an entry within this directory. */
  rename(name: string, newName: string): Promise<void> {
    return Deno.rename(this.#entry(name), this.#entry(newName));
  }

  /**
   * Moves a small file or a symbolic link from the trusted path `ownPath` into this directory, atomically and
   * durably. Also works across file systems.
   */
  async moveIn(ownPath: string, name: string): Promise<void> {
    if (await isSameMount(dirname(ownPath), this.path)) await Deno.rename(ownPath, this.#entry(name));
    else {
      const draft = `.${crypto.randomUUID()}`;
      await copyExclusively(ownPath, this.#entry(draft));
      await this.rename(draft, name);
      await Deno.remove(ownPath);
    }
    await syncDirectory(this.path);
  }

  /** Returns the target of this symbolic link, which {@linkcode openUnresolved} has opened. Throws `failed` for other files. */
  readLink(): string {
    const buffer = new Uint8Array(MAX_PATH_BYTES);
    const length = libc.readlinkat(this.fd, cString(""), buffer, BigInt(buffer.length));
    if (length < 0n) throw cannot("read a symbolic link of the container", "failed", "system error");
    return new TextDecoder().decode(buffer.subarray(0, Number(length)));
  }

  /** Reports whether this file has an extended attribute with this ASCII value. */
  hasAttribute(attribute: string, value: string): boolean {
    const found = new Uint8Array(value.length);
    const size = BigInt(found.length);
    return libc.getxattr(cString(this.path), cString(attribute), found, size) === size &&
      new TextDecoder().decode(found) === value;
  }

  [Symbol.dispose](): void {
    libc.close(this.fd);
  }

  /** Disposes on another thread. Use it for the last reference to a mount, whose release can wait for a server. */
  disposeInBackground(): void {
    void libcAsync.close(this.fd);
  }

  #open(path: string | Uint8Array, resolve: bigint, flags = 0n): ForeignFile {
    return openAt({ directory: BigInt(this.fd), path, resolve, flags });
  }

  #entry(name: string): string {
    if (!/^\.{0,2}$|\//.test(name)) return `${this.path}/${name}`;
    throw cannot(`use "${name.slice(0, 256)}"`, "invalid", "it is a path, not a file name");
  }
}

// Export only the type, so that no other module can construct a `ForeignFile`.
export type { ForeignFile };

function openAt(
  { directory, path, resolve, flags = 0n }: {
    directory: bigint;
    path: string | Uint8Array;
    resolve: bigint;
    flags?: bigint;
  },
): ForeignFile {
  const name = typeof path === "string" ? transientCString(path) : Uint8Array.of(...path, 0);
  OPEN_HOW[0] = OPENAT2.flags | flags;
  OPEN_HOW[2] = resolve;
  for (let attempt = 1;; attempt++) {
    const fd = Number(
      libc.syscallWithTwoBuffers(SYS_OPENAT2, directory, name, OPEN_HOW, BigInt(OPEN_HOW.byteLength)),
    );
    if (fd >= 0) return new ForeignFile(fd);
    const errno = lastErrno();
    if (errno === EAGAIN && attempt < MAX_ATTEMPTS) continue;
    throw new PathError(typeof path === "string" ? path : new TextDecoder().decode(path), errno);
  }
}

/**
 * Durably copies a symbolic link, or a file with its owner, mode and times, to a path that must not exist.
 * The new file is modified only through its descriptor, because a workload could replace the path with a link
 * in the meantime.
 */
async function copyExclusively(source: string, target: string): Promise<void> {
  const { isSymlink, uid, gid, mode, atime, mtime } = await Deno.lstat(source);
  if (isSymlink) {
    await Deno.symlink(await Deno.readLink(source), target);
    return await syncFileSystem(dirname(target));
  }
  await using file = await open(target, "wx", 0o600);
  await file.writeFile(await Deno.readFile(source));
  await file.chown(uid!, gid!);
  await file.chmod(mode! & 0o7777);
  await file.utimes(atime!, mtime!);
  await file.sync();
}
