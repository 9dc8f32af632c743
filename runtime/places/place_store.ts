import { createHash } from "node:crypto";
import { readdir } from "node:fs/promises";
import {
  ignoreMissing,
  makeDirectory,
  readIfExists,
  removeAll,
  syncDirectory,
  writeAtomically,
} from "../lib/files.ts";

/** Beginning of the id of each place. No id of a container has it. */
export const PLACE_PREFIX = "place_";

/** A folder of this machine, and the volume that is to be mounted there. */
export interface PlacedFolder {
  /** Absolute, without symbolic links. */
  path: string;
  volume: string;
}

/** Root's consent for one folder, and how far the agent has carried it out. */
export interface Place extends PlacedFolder {
  id: string;
  application: string;
  /** When root last asked for this node as the application's home, milliseconds since the epoch. */
  askedAtMs: number;
  /** Whether `checkout` has asked for it. Its volume has the files already, so it waits for no deployment. */
  isAsked?: boolean;
  /** Whether the failing mount has taken the path. */
  isPlaced?: boolean;
  /** Inode number of the folder that was copied. Absent if it was missing, and may be created, or if another one has taken its path. */
  inode?: number;
  /** Path to which the original was renamed, or, before `isPlaced`, may have been. */
  original?: string;
  /** Whether the original is a file system of its own, which stays below the failing mount. */
  isMountPoint?: boolean;
  /** Whether that file system's mount was writable, and was made read-only. */
  isFrozen?: boolean;
  /** Path of the plain folder that takes the path; set once its release is decided. */
  successor?: string;
  /** Result of `listEdits` for the original, until they are carried over. */
  edits?: string[];
  /** Present path, if a folder around it was renamed. */
  movedTo?: string;
  /** Some of the files that changed in the original after its copy, if the volume lacks that; absent until it was searched. */
  lateChanges?: string[];
}

/** The places of a node: one file for each in its data directory. Only root's own command adds one; see docs/trust.md. */
export class PlaceStore {
  readonly #dir: string;

  constructor(readonly dataDir: string) {
    this.#dir = `${dataDir}/places`;
  }

  /** Returns the id for a path. It differs between the agents of one machine. */
  idOf(path: string): string {
    return PLACE_PREFIX + createHash("sha256").update(`${this.dataDir}\0${path}`).digest("hex").slice(0, 16);
  }

  /** Returns all places, ordered by path. */
  async list(): Promise<Place[]> {
    const ids = (await readdir(this.#dir).catch(ignoreMissing) ?? []).flatMap((name) =>
      /^(\w+)\.json$/.exec(name)?.[1] ?? []
    );
    const places = await Promise.all(ids.map((id) => this.get(id)));
    return places.filter((each) => each !== undefined).sort((a, b) => a.path < b.path ? -1 : 1);
  }

  async get(id: string): Promise<Place | undefined> {
    const text = await readIfExists(`${this.#dir}/${id}.json`);
    return text === undefined ? undefined : JSON.parse(text);
  }

  /** Stores a place durably, and returns it. The caller holds its lock. */
  async put(place: Place): Promise<Place> {
    await writeAtomically(`${this.#dir}/${place.id}.json`, JSON.stringify(place));
    return place;
  }

  /** Takes the lock of a place and changes these fields, unless it has ended. */
  async update({ id, original }: Place, fields: Partial<Place>): Promise<void> {
    using _lock = await this.lock(id);
    const present = await this.get(id);
    if (present?.isPlaced && present.original === original) await this.put({ ...present, ...fields });
  }

  /** Forgets a place. The caller holds its lock. */
  async remove(id: string): Promise<void> {
    await removeAll(`${this.#dir}/${id}.json`);
    await syncDirectory(this.#dir);
  }

  /** Keeps other processes from changing a place or its mounts, until disposal. */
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

/** Returns the path at which a place is now. */
export function locationOf({ path, movedTo }: Place): string {
  return movedTo ?? path;
}
