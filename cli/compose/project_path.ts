/**
 * The only way to read the files of a project. A workload may change these files while a command runs, so a path is resolved once by
 * {@linkcode resolvePath}, consent is about that result, and {@linkcode openPath} opens exactly that result or fails.
 */

import { Buffer } from "node:buffer";
import { dirname, join } from "node:path";
import { isWithin } from "../../agent/spec/mounts.ts";
import { type ForeignFile, openWithoutLinks, PathError } from "../../runtime/files/foreign_trees.ts";
import { isLink } from "./local_files.ts";

/** Maximum number of symbolic links in a path, as in Linux. */
const MAX_LINKS = 40;
const CHUNK_BYTES = 65_536;
/** Matches the paths of device files that the system has made, such as /dev/null. */
const SYSTEM_DEVICE = /^\/(dev\/(?!shm\/)|proc\/self\/fd\/)/;
const [EPERM, ENOSYS, ELOOP] = [1, 38, 40];

/** A path of this machine, and where it led when the command looked at it. */
export interface ResolvedPath {
  /** Absolute. */
  readonly path: string;
  /** Without symbolic links. Its end may be missing. */
  readonly realPath: string;
  /** The real locations of the symbolic links on the way, which tell who can have made them. */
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
    // The kernel does not follow the links in /proc by their text, and the files there differ between processes.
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

/** Opens a resolved path, and follows no symbolic link. Throws an Error if a link has appeared in the path, and like `Deno.open`. */
export function openPath({ realPath, isStream }: Pick<ResolvedPath, "realPath" | "isStream">): OpenedPath {
  if (isStream) return new OpenedPath(realPath);
  if (Deno.build.os !== "linux") return openUnpinned(realPath);
  try {
    return new OpenedPath(realPath, openWithoutLinks(realPath));
  } catch (error) {
    if (!(error instanceof PathError)) throw error;
    if (error.errno === ENOSYS || error.errno === EPERM) return openUnpinned(realPath);
    if (error.errno === ELOOP) throw replacedByLink(realPath);
    Deno.lstatSync(realPath); // throws the usual class of error
    throw error;
  }
}

/** For systems without openat2(2). The agent needs that call, so no workloads run there. */
function openUnpinned(realPath: string): OpenedPath {
  if (resolvePath(realPath).links.length > 0) throw replacedByLink(realPath);
  return new OpenedPath(realPath);
}

function replacedByLink(path: string): Error {
  return new Error(`a part of ${path} has just been replaced by a symbolic link; run the command again`);
}

/** A file or directory that stays the same, whatever happens to its path, until it is disposed. */
class OpenedPath implements Disposable {
  readonly stat: Deno.FileInfo;
  /** The path under which other programs of this user reach the file. */
  readonly path: string;
  /** The same for this process. */
  readonly #ownPath: string;

  constructor(private readonly realPath: string, readonly descriptor?: ForeignFile) {
    this.path = descriptor?.path ?? realPath;
    this.#ownPath = descriptor === undefined ? realPath : `/proc/self/fd/${descriptor.fd}`;
    this.stat = Deno.statSync(this.#ownPath);
  }

  /** Reads a file or pipe. Throws an Error if it has more than `maxBytes`. */
  read(maxBytes: number): Uint8Array<ArrayBuffer> {
    using file = this.#open();
    const chunks: Uint8Array[] = [];
    let size = 0;
    while (true) {
      const chunk = new Uint8Array(CHUNK_BYTES);
      const count = file.readSync(chunk);
      if (count === null) return Buffer.concat(chunks);
      size += count;
      if (size > maxBytes) throw new Error(`it has more than ${maxBytes} bytes`);
      chunks.push(chunk.subarray(0, count));
    }
  }

  /** Returns the content of a file of any size. */
  stream(): ReadableStream<Uint8Array> {
    return this.#open().readable;
  }

  /** Yields the entries of a directory, ordered by name. `linkname` is the target of a symbolic link. */
  *entries(): Generator<{ name: string; stat: Deno.FileInfo; linkname?: string }> {
    for (const name of Array.from(Deno.readDirSync(this.#ownPath), ({ name }) => name).sort()) {
      const path = `${this.#ownPath}/${name}`;
      const stat = Deno.lstatSync(path);
      yield { name, stat, linkname: stat.isSymlink ? Deno.readLinkSync(path) : undefined };
    }
  }

  [Symbol.dispose](): void {
    this.descriptor?.[Symbol.dispose]();
  }

  /** A workload without a user namespace can create a device file for any device of the node, which it cannot open itself. */
  #open(): Deno.FsFile {
    const { isBlockDevice, isCharDevice } = this.stat;
    if ((isBlockDevice || isCharDevice) && !SYSTEM_DEVICE.test(this.realPath)) {
      throw new Error("it is a device");
    }
    return Deno.openSync(this.#ownPath);
  }
}

// Only the type, so that no other module can construct one.
export type { OpenedPath };
