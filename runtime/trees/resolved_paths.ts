/**
 * All project files are read through this module. A workload may change the files while a command runs, so
 * {@linkcode resolvePath} resolves each path only once. The user consents to that result, and {@linkcode
 * openPath} opens exactly that result or fails.
 */

import { dirname, join } from "node:path";
import { isWithin } from "../lib/paths.ts";
import { hasProc } from "../lib/processes.ts";
import { concatBytes } from "../lib/streams.ts";
import { compareTexts } from "../lib/text.ts";
import { type ForeignFile, openWithoutLinks, PathError } from "./foreign_trees.ts";

/** Maximum number of symbolic links in a path, as in Linux. */
const MAX_LINKS = 40;
/** Buffer for synchronous reads. Allocating one costs more than reading a small file. */
const SCRATCH = new Uint8Array(65_536);
/** Matches device files that belong to the operating system, such as /dev/null. */
const SYSTEM_DEVICE = /^\/(dev\/(?!shm\/)|proc\/self\/fd\/)/;
const [EPERM, ENOSYS, ELOOP] = [1, 38, 40];

/** A local path, with the target that it had when the command resolved it. */
export interface ResolvedPath {
  /** The absolute path, before symbolic links are resolved. */
  readonly path: string;
  /** The path with all symbolic links resolved. The last components may not exist. */
  readonly realPath: string;
  /**
   * Locations of the symbolic links that were followed. The consent check uses them to find out whether a
   * workload could have created the links.
   */
  readonly links: readonly string[];
  /** Set for a pipe that the user has passed to the command, such as /dev/stdin. */
  readonly isStream?: boolean;
}

/** Resolves the symbolic links in an absolute path. Throws an Error for a loop of links, and for a path that leads into /proc. */
export function resolvePath(path: string): ResolvedPath {
  const names = path.split("/");
  const links: string[] = [];
  let reached = "/";
  while (names.length > 0) {
    reached = join(reached, names.shift()!);
    // Refuse paths in /proc. They cannot be checked reliably, because they differ between processes, and
    // their links do not always lead where readlink says.
    if (isWithin(reached, "/proc")) {
      throw new Error("it leads into /proc, which may expose HYPERCORE_* variables, such as the API token");
    }
    if (!isLink(reached)) continue;
    if (links.push(reached) > MAX_LINKS) throw new Error("it has a loop of symbolic links");
    const target = Deno.readLinkSync(reached);
    names.unshift(...target.split("/"));
    reached = target.startsWith("/") ? "/" : dirname(reached);
  }
  return { path, realPath: reached, links };
}

/**
 * Opens a resolved path without following symbolic links. Throws if part of the path has become a link since
 * it was resolved, and for the same reasons as `Deno.open`.
 */
export function openPath({ realPath, isStream }: Pick<ResolvedPath, "realPath" | "isStream">): OpenedPath {
  if (isStream) return new OpenedPath(realPath);
  if (!hasProc()) return openUnpinned(realPath);
  try {
    return new OpenedPath(realPath, openWithoutLinks(realPath));
  } catch (error) {
    if (!(error instanceof PathError)) throw error;
    if (error.errno === ENOSYS || error.errno === EPERM) return openUnpinned(realPath);
    if (error.errno === ELOOP) throw replacedByLink(realPath);
    Deno.lstatSync(realPath); // Access the path again with Deno, so that the failure is thrown as Deno's own error class, such as NotFound.
    throw error;
  }
}

/**
 * Opens a path on systems without openat2(2) or /proc, with a check for symbolic links that is open to races. That is
 * safe enough: the agent requires both, so no workload that could exploit the race runs on such a system.
 */
function openUnpinned(realPath: string): OpenedPath {
  if (resolvePath(realPath).links.length > 0) throw replacedByLink(realPath);
  return new OpenedPath(realPath);
}

/** Reports whether a path is a symbolic link. */
export function isLink(path: string): boolean {
  try {
    return Deno.lstatSync(path).isSymlink;
  } catch {
    return false; // Ignore the error here. It is reported later, when the path is opened.
  }
}

function replacedByLink(path: string): Error {
  return new Error(`a part of ${path} has just been replaced by a symbolic link; run the command again`);
}

/**
 * A handle that refers to the same file or directory until it is disposed, even if the path is renamed or
 * replaced.
 */
class OpenedPath implements Disposable {
  readonly stat: Deno.FileInfo;
  /** A path through which other processes of the same user can open the file. */
  readonly path: string;
  /** A path through which this process can open the file. */
  readonly #ownPath: string;

  constructor(private readonly realPath: string, readonly descriptor?: ForeignFile) {
    this.path = descriptor?.path ?? realPath;
    this.#ownPath = descriptor === undefined ? realPath : `/proc/self/fd/${descriptor.fd}`;
    this.stat = Deno.statSync(this.#ownPath);
  }

  /** Reads a file or pipe. Throws an Error if it has more than `maxBytes`. */
  read(maxBytes: number): Uint8Array<ArrayBuffer> {
    using file = this.#open();
    const chunks: Uint8Array<ArrayBuffer>[] = [];
    let size = 0;
    while (true) {
      const count = file.readSync(SCRATCH);
      if (count === null) return chunks.length === 1 ? chunks[0] : concatBytes(chunks);
      size += count;
      if (size > maxBytes) throw new Error(`it has more than ${maxBytes} bytes`);
      chunks.push(SCRATCH.slice(0, count));
    }
  }

  /** Returns the content of a file of any size. */
  stream(): ReadableStream<Uint8Array> {
    return this.#open().readable;
  }

  /** Returns the entries of a directory, ordered by name. */
  entries(): Deno.DirEntry[] {
    return Array.from(Deno.readDirSync(this.#ownPath)).sort((a, b) => compareTexts(a.name, b.name));
  }

  /** Opens an entry of a directory, which must not be a symbolic link. */
  open(name: string): OpenedPath {
    return new OpenedPath(join(this.realPath, name), this.descriptor?.open(name));
  }

  /** Examines an entry of a directory without following it. `linkname` is the target of a symbolic link. */
  examine(name: string): { stat: Deno.FileInfo; linkname?: string } {
    const path = `${this.#ownPath}/${name}`;
    const stat = Deno.lstatSync(path);
    return { stat, linkname: stat.isSymlink ? Deno.readLinkSync(path) : undefined };
  }

  [Symbol.dispose](): void {
    this.descriptor?.[Symbol.dispose]();
  }

  /**
   * Opens the file for reading. Rejects device files outside /dev. A workload without a user namespace can
   * create a device file for any of the node's devices, and could so make this command read a device that the
   * workload itself cannot open.
   */
  #open(): Deno.FsFile {
    const { isBlockDevice, isCharDevice } = this.stat;
    if ((isBlockDevice || isCharDevice) && !SYSTEM_DEVICE.test(this.realPath)) {
      throw new Error("it is a device");
    }
    return Deno.openSync(this.#ownPath);
  }
}

// Exports only the type, so that other modules cannot construct an `OpenedPath`.
export type { OpenedPath };
