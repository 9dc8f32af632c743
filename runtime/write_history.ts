import { ignoreMissing, writeAtomically } from "./lib/files.ts";
import { isWithin } from "./volumes/names.ts";

/** A file or directory of this machine. */
export interface IdentifiedPath {
  /** Absolute, without symbolic links. */
  path: string;
  /** Recognizes the file after it was renamed; empty if that is not possible. See {@linkcode fileIdOf}. */
  fileId: string;
}

/** A file or directory whose content a workload can have written. */
export interface WritablePath extends IdentifiedPath {
  /** Set if this machine does not know which parts the workloads have mounted, as for files that came from other nodes. */
  hasUnknownWriters: boolean;
}

/** What a list of writable paths says about one path. The directories above that path are not considered. */
export interface PathWriters {
  /** Whether workloads can have mounted exactly this path for writing. */
  isMounted: boolean;
  hasUnknownWriters: boolean;
  /** Whether a writable path is at or below this path. */
  containsWritable: boolean;
}

/**
 * The paths of a node that workloads could write at some time. Entries are never removed, because a workload's files outlast the workload.
 * The history is a file in the data directory, which no call of the API changes.
 */
export class WriteHistory {
  readonly #file: string;

  constructor(dataDir: string) {
    this.#file = `${dataDir}/write-history.json`;
  }

  list(): WritablePath[] {
    try {
      return JSON.parse(Deno.readTextFileSync(this.#file));
    } catch (error) {
      return ignoreMissing(error) ?? [];
    }
  }

  /** Stores paths durably. Writes nothing if the history has them all. */
  async add(paths: readonly WritablePath[]): Promise<void> {
    if (this.#missing(paths).length === 0) return;
    using lock = await Deno.open(`${this.#file}.lock`, { create: true, write: true, mode: 0o600 });
    await lock.lock(true);
    await writeAtomically(this.#file, JSON.stringify([...this.list(), ...this.#missing(paths)]));
  }

  #missing(paths: readonly WritablePath[]): WritablePath[] {
    const keyOf = (each: WritablePath) => JSON.stringify([each.path, each.fileId, each.hasUnknownWriters]);
    const stored = new Set(this.list().map(keyOf));
    return [...new Map(paths.map((each) => [keyOf(each), each])).values()]
      .filter((each) => !stored.has(keyOf(each)));
  }
}

/** Looks up one path in a list of writable paths, by its name and by its file id. */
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
    // A file system gives the inode number of a deleted file to the next one.
    return birthtime?.getTime() ? `${ino}-${birthtime.getTime()}` : "";
  } catch {
    return ""; // the path alone identifies the file
  }
}
