import { resolve } from "node:path";
import { sha256Hex } from "../lib/digests.ts";
import { ignoreMissing, makeDirectory, removeAll, syncDirectory } from "../lib/files.ts";
import { JsonFile } from "../lib/json_file.ts";
import { compareTexts } from "../lib/text.ts";

/** Prefix of the id of every managed directory. No container id has this prefix. */
export const MANAGED_DIRECTORY_PREFIX = "cover_";

/** A host directory, and the volume that is to be mounted there. */
export interface VolumeAtPath {
  /** Absolute host path, without symbolic links. */
  path: string;
  volume: string;
}

/**
 * The stored state of one managed directory: root's consent to the conversion, and how far the agent has
 * carried it out.
 */
export interface ManagedDirectory extends VolumeAtPath {
  id: string;
  application: string;
  /**
   * When root last asked for this node to be the application's home node, in milliseconds since the epoch.
   */
  askedAtMs: number;
  /**
   * Whether the command `hypercore checkout` has requested this managed directory. In that case the volume
   * already has the files, so it is mounted without waiting for a deployment.
   */
  isAsked?: boolean;
  /**
   * Whether the conversion has taken over the host path, by mounting a placeholder on it that fails every
   * access until the volume is mounted on top.
   */
  isTaken?: boolean;
  /**
   * Inode number of the host directory that was copied into the volume. Absent if the directory did not
   * exist, in which case it may be created.
   */
  inode?: number;
  /**
   * Path to which the directory that the managed directory replaces was renamed. The path is stored before
   * the rename, so until `isTaken` is set, the rename may not have happened yet.
   */
  original?: string;
  /**
   * Whether the host path was the mount point of a separate file system before the conversion. That file
   * system stays mounted, hidden below the managed directory's mounts.
   */
  isMountPoint?: boolean;
  /**
   * Whether the file system that was mounted at this path, and is now hidden below the managed directory, was
   * made read-only by the conversion. Applies only with `isMountPoint`.
   */
  isFrozen?: boolean;
  /**
   * Path of the ordinary directory that will replace the managed directory. Set once it is decided to convert
   * the path back.
   */
  successor?: string;
  /** Current path of the managed directory, if one of its ancestors was renamed. */
  movedTo?: string;
  /**
   * Set while the directory that the managed directory replaces may have a write block, or shells inside that
   * must be cut off.
   */
  writeBlock?: { frozen?: FrozenDirectory };
  /** Examples of paths that changed in the replaced directory after it was copied into the volume. */
  lateChanges?: string[];
  /** Number of files and directories with such changes. Release 0.4.0 did not count them. */
  lateEdits?: { files: number; directories: number };
}

/** What is needed to find a frozen directory again, and to thaw it; see `frozen_tree.ts`. */
export interface FrozenDirectory {
  device: number;
  inode: number;
  /** The result of name_to_handle_at(2) in hexadecimal, if the file system supports that call. */
  handle?: string;
  /** The paths that the owner had made immutable. */
  kept: string[];
}

/**
 * What is left at a path when it stops being a managed directory: the directory that was there before the
 * conversion, or nothing. If the path is a mount point, it always gets its old content back.
 */
export type Remains = "original" | "nothing";

/** A managed directory that has ended while the disk with its write block was not mounted. */
export interface PostponedEnd {
  managed: ManagedDirectory;
  remains: Remains;
  /** Path of the file that stores this. */
  file: string;
}

/**
 * Stores the managed directories of a node, as one file each in the data directory. Only a command run by
 * root adds one; see docs/trust.md.
 */
export class ManagedDirectoryStore {
  readonly #dir: string;

  constructor(readonly dataDir: string) {
    this.#dir = `${dataDir}/covers`;
  }

  /** Returns the id of the managed directory at a path. Different agents on one machine get different ids. */
  idOf(path: string): string {
    return MANAGED_DIRECTORY_PREFIX +
      sha256Hex(`${this.dataDir}\0${path}`).slice(0, 16);
  }

  /** Returns all managed directories, ordered by path. */
  async list(): Promise<ManagedDirectory[]> {
    const entries = await this.#entries();
    const ids = entries.flatMap(({ name }) => /^(\w+)\.json$/.exec(name)?.[1] ?? []);
    const managedDirectories = await Promise.all(ids.map((id) => this.get(id)));
    return managedDirectories.filter((each) => each !== undefined).sort((a, b) =>
      compareTexts(a.path, b.path)
    );
  }

  get(id: string): Promise<ManagedDirectory | undefined> {
    return stateFile(`${this.#dir}/${id}.json`).read();
  }

  /**
   * Stores the state of a managed directory durably, and returns it. The caller must hold the directory's
   * lock.
   */
  async put(managed: ManagedDirectory): Promise<ManagedDirectory> {
    await stateFile(`${this.#dir}/${managed.id}.json`).write(managed);
    return managed;
  }

  /** Deletes the stored state of a managed directory. The caller must hold the directory's lock. */
  async remove(id: string): Promise<void> {
    await removeAll(`${this.#dir}/${id}.json`);
    await removeAll(this.editList(id));
    await removeAll(this.listing(id));
    await syncDirectory(this.#dir);
  }

  /**
   * Turns the stored state of a managed directory into a {@linkcode PostponedEnd}. That is a rename, because the
   * disk may be full. The caller must hold the directory's lock.
   */
  async postponeEnd(id: string, remains: Remains): Promise<void> {
    await Deno.rename(
      `${this.#dir}/${id}.json`,
      `${this.#dir}/${id}.${crypto.randomUUID()}.${remains}.ended`,
    );
    await syncDirectory(this.#dir);
  }

  async postponedEnds(): Promise<PostponedEnd[]> {
    const ends: PostponedEnd[] = [];
    for (const { name } of await this.#entries()) {
      const remains = /\.(original|nothing)\.ended$/.exec(name)?.[1] as Remains | undefined;
      const file = `${this.#dir}/${name}`;
      const managed = remains && await stateFile(file).read();
      if (managed !== undefined) ends.push({ managed, remains: remains!, file });
    }
    return ends;
  }

  async removePostponedEnd({ file }: PostponedEnd): Promise<void> {
    await removeAll(file);
    await syncDirectory(this.#dir);
  }

  /** Returns the absolute path of the file that lists the paths which `lateEdits` counts. */
  editList(id: string): string {
    return resolve(this.#dir, `${id}.edits`);
  }

  /** Returns the path of the file that lists the state of each file at the start of the write block. */
  listing(id: string): string {
    return `${this.#dir}/${id}.listing`;
  }

  /**
   * Asks the agent to block writes to a directory that awaits its conversion. The request lasts until disposal,
   * or until this process dies.
   */
  requestWriteBlock(id: string): Promise<Disposable> {
    return this.lock(`${id}.block`);
  }

  async isWriteBlockRequested(id: string): Promise<boolean> {
    using lock = await this.tryLock(`${id}.block`);
    return lock === undefined;
  }

  /**
   * Locks a managed directory until disposal, so that other processes cannot change its state or its mounts.
   */
  async lock(id: string): Promise<Disposable> {
    const file = await this.#openLock(id);
    await file.lock(true);
    return file;
  }

  /**
   * Locks a managed directory without waiting. Returns undefined if the lock is already held. See {@linkcode
   * lock}.
   */
  async tryLock(id: string): Promise<Disposable | undefined> {
    const file = await this.#openLock(id);
    if (await file.tryLock(true)) return file;
    file.close();
  }

  async #entries(): Promise<Deno.DirEntry[]> {
    return await Array.fromAsync(Deno.readDir(this.#dir)).catch(ignoreMissing) ?? [];
  }

  async #openLock(id: string): Promise<Deno.FsFile> {
    await makeDirectory(this.#dir, { mode: 0o700 });
    return await Deno.open(`${this.#dir}/${id}.lock`, { create: true, write: true, mode: 0o600 });
  }
}

/** Returns the current path of a managed directory. */
export function locationOf({ path, movedTo }: ManagedDirectory): string {
  return movedTo ?? path;
}

function stateFile(path: string): JsonFile<ManagedDirectory> {
  return new JsonFile(path, { onDamage: "throw" });
}
