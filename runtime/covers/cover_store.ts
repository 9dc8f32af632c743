import { createHash } from "node:crypto";
import { readdir } from "node:fs/promises";
import { resolve } from "node:path";
import {
  ignoreMissing,
  makeDirectory,
  readIfExists,
  removeAll,
  syncDirectory,
  writeAtomically,
} from "../lib/files.ts";

/** Beginning of the id of each cover. No id of a container has it. */
export const COVER_PREFIX = "cover_";

/** A folder of this machine, and the volume that is to be mounted there. */
export interface VolumeAtPath {
  /** Absolute, without symbolic links. */
  path: string;
  volume: string;
}

/** Root's consent for one folder, and how far the agent has carried it out. */
export interface Cover extends VolumeAtPath {
  id: string;
  application: string;
  /** When root last asked for this node as the application's home, milliseconds since the epoch. */
  askedAtMs: number;
  /** Whether `checkout` has asked for it. Its volume has the files already, so it waits for no deployment. */
  isAsked?: boolean;
  /** Whether the failing mount has taken the path. */
  isTaken?: boolean;
  /** Inode number of the folder that was copied. Absent if it was missing, and may be created. */
  inode?: number;
  /** Path to which the original was renamed, or, before `isTaken`, may have been. */
  original?: string;
  /** Whether the original is a file system of its own, which stays below the failing mount. */
  isMountPoint?: boolean;
  /** Whether that file system's mount was writable, and was made read-only. */
  isFrozen?: boolean;
  /** Path of the plain folder that takes the path; set once its release is decided. */
  successor?: string;
  /** Whether the old directory was searched for late edits before the shells in it were shut out. */
  isSearched?: boolean;
  /** Present path, if a folder around it was renamed. */
  movedTo?: string;
  /** Examples of the paths that changed in the old directory after its copy. Absent until the inspection is complete. */
  lateChanges?: string[];
  /** How many such paths there are. Absent if there are none, or if version 0.4.0 has made the inspection. */
  lateEdits?: { files: number; directories: number };
}

/** The covers of a node: one file for each in its data directory. Only root's own command adds one; see docs/trust.md. */
export class CoverStore {
  readonly #dir: string;

  constructor(readonly dataDir: string) {
    this.#dir = `${dataDir}/covers`;
  }

  /** Returns the id for a path. It differs between the agents of one machine. */
  idOf(path: string): string {
    return COVER_PREFIX + createHash("sha256").update(`${this.dataDir}\0${path}`).digest("hex").slice(0, 16);
  }

  /** Returns all covers, ordered by path. */
  async list(): Promise<Cover[]> {
    const ids = (await readdir(this.#dir).catch(ignoreMissing) ?? []).flatMap((name) =>
      /^(\w+)\.json$/.exec(name)?.[1] ?? []
    );
    const covers = await Promise.all(ids.map((id) => this.get(id)));
    return covers.filter((each) => each !== undefined).sort((a, b) => a.path < b.path ? -1 : 1);
  }

  async get(id: string): Promise<Cover | undefined> {
    const text = await readIfExists(`${this.#dir}/${id}.json`);
    return text === undefined ? undefined : JSON.parse(text);
  }

  /** Stores a cover durably, and returns it. The caller holds its lock. */
  async put(cover: Cover): Promise<Cover> {
    await writeAtomically(`${this.#dir}/${cover.id}.json`, JSON.stringify(cover));
    return cover;
  }

  /** Takes the lock of a cover and changes these fields, unless it has ended. */
  async update({ id, original }: Cover, fields: Partial<Cover>): Promise<void> {
    using _lock = await this.lock(id);
    const present = await this.get(id);
    if (present?.isTaken && present.original === original) await this.put({ ...present, ...fields });
  }

  /** Forgets a cover. The caller holds its lock. */
  async remove(id: string): Promise<void> {
    await removeAll(`${this.#dir}/${id}.json`);
    for (const list of Object.values(this.editLists(id))) await removeAll(list);
    await syncDirectory(this.#dir);
  }

  /** Returns the absolute paths of the list of a directory's late edits, and of the result of the first search for them. */
  editLists(id: string): { list: string; earlier: string } {
    const list = resolve(this.#dir, `${id}.edits`);
    return { list, earlier: `${list}.first` };
  }

  /** Keeps other processes from changing a cover or its mounts, until disposal. */
  async lock(id: string): Promise<Disposable> {
    const file = await this.#openLock(id);
    await file.lock(true);
    return file;
  }

  /** Like {@linkcode lock}, but returns undefined instead of waiting. */
  async tryLock(id: string): Promise<Disposable | undefined> {
    const file = await this.#openLock(id);
    if (await file.tryLock(true)) return file;
    file.close();
  }

  async #openLock(id: string): Promise<Deno.FsFile> {
    await makeDirectory(this.#dir, { mode: 0o700 });
    return await Deno.open(`${this.#dir}/${id}.lock`, { create: true, write: true, mode: 0o600 });
  }
}

/** Returns the path at which a cover is now. */
export function locationOf({ path, movedTo }: Cover): string {
  return movedTo ?? path;
}
