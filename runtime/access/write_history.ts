import { JsonFile } from "../lib/json_file.ts";
import { isWithin } from "../lib/paths.ts";

/** A file or directory of this machine. */
export interface IdentifiedPath {
  /** Absolute path without symbolic links. */
  path: string;
  /**
   * Id that identifies the file even after a rename; empty if there is no such id. See {@linkcode fileIdOf}.
   */
  fileId: string;
}

/** A file or directory whose content may have been written by a workload. */
export interface WritablePath extends IdentifiedPath {
  /**
   * Set if this node does not know which parts of the path were mounted by workloads, for example because the
   * files came from another node.
   */
  hasUnknownWriters: boolean;
}

/**
 * The result of looking up one path in a list of writable paths. The ancestors of the path are not
 * considered.
 */
export interface PathWriters {
  /** Whether a workload may have mounted exactly this path for writing. */
  isMounted: boolean;
  hasUnknownWriters: boolean;
  /** Whether this host path is, or contains, a path that workloads were able to write at some time. */
  containsWritable: boolean;
}

/**
 * The host paths that workloads were able to write at any time in the past. Entries are never removed,
 * because a workload's files outlast the workload. The history is a file in the data directory, which the API
 * cannot change.
 */
export class WriteHistory {
  readonly #file: JsonFile<WritablePath[]>;

  constructor(dataDir: string) {
    this.#file = new JsonFile(`${dataDir}/write-history.json`, { onDamage: "throw" });
  }

  list(): WritablePath[] {
    return this.#file.readSync() ?? [];
  }

  /**
   * Durably adds paths to the file that lists the host paths which have been writable. Writes nothing if the
   * file already lists them all.
   */
  async add(paths: readonly WritablePath[]): Promise<void> {
    if (this.#missing(paths).length === 0) return;
    using lock = await Deno.open(`${this.#file.path}.lock`, { create: true, write: true, mode: 0o600 });
    await lock.lock(true);
    await this.#file.write([...this.list(), ...this.#missing(paths)]);
  }

  #missing(paths: readonly WritablePath[]): WritablePath[] {
    const keyOf = (each: WritablePath) => JSON.stringify([each.path, each.fileId, each.hasUnknownWriters]);
    const stored = new Set(this.list().map(keyOf));
    return [...new Map(paths.map((each) => [keyOf(each), each])).values()]
      .filter((each) => !stored.has(keyOf(each)));
  }
}

/**
 * Returns whether workloads could have written to a path or below it. Matches the path against the `writable`
 * paths both by name and by file id, which survives a rename.
 */
export function writersOf({ path, fileId }: IdentifiedPath, writable: readonly WritablePath[]): PathWriters {
  const same = writable.filter((each) => each.path === path || (fileId !== "" && each.fileId === fileId));
  return {
    isMounted: same.some(({ hasUnknownWriters }) => !hasUnknownWriters),
    hasUnknownWriters: same.some(({ hasUnknownWriters }) => hasUnknownWriters),
    containsWritable: same.length > 0 || writable.some((each) => isWithin(each.path, path)),
  };
}

/** Returns an id that a file keeps when it is renamed; empty if the file cannot be reached or has no creation time. */
export function fileIdOf(path: string): string {
  try {
    const { ino, birthtime } = Deno.lstatSync(path);
    // Include the creation time, because file systems reuse the inode numbers of deleted files.
    return birthtime?.getTime() ? `${ino}-${birthtime.getTime()}` : "";
  } catch {
    return ""; // without an inode number, the file is identified by its path alone
  }
}
