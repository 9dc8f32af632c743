/**
 * The volumes on this node's disk ({@linkcode VolumeStore}), and their mounts in containers
 * (`container_mounts.ts`). Sandboxed programs copy and archive the volumes' files (`rsync.ts`,
 * `file_tools.ts`). The code that decides which node's copy of a volume is current is in
 * agent/storage/volumes.
 */

import { readdir } from "node:fs/promises";
import { allDone } from "../lib/async.ts";
import { cannot } from "../lib/errors.ts";
import {
  directories,
  exists,
  ignoreMissing,
  isDirectory,
  makeDirectory,
  readIfExists,
  syncDirectory,
  syncTree,
} from "../lib/files.ts";
import { JsonFile } from "../lib/json_file.ts";
import { isVolumeName, VOLUME_NAME_RULE } from "./names.ts";

/** Directory of the volumes in the agent's data directory. */
export const VOLUMES_DIR = "volumes";

/**
 * Name of the file that marks a volume which was received from another node as still owned by that node. The
 * file contains the sender's node id, and is removed when ownership passes to this node; see
 * `IncomingVolumes`.
 */
export const TAKEN_FROM_FILE = "taken-from";

/** Name prefix of volume directories that are being deleted. No valid volume name begins with it. */
const REMOVED = ".removed-";

/** A flag of a volume copy. Each flag is stored as an empty file, so that it can be set on a full disk. */
export type VolumeMark = "released" | "leased" | "mirrored" | "single";

/** Selects volumes by their names. */
export type VolumeFilter = (name: string) => boolean;

/** Identity of a node's copy of a volume. */
export interface VolumeCopy {
  /** Id of this node's copy of the volume. */
  id: string;
  volumeId: string;
  /**
   * The volume's generation and epoch at the time when this copy was made. The cluster uses these counters to
   * decide which node's copy of a volume is the current one.
   */
  generation: number;
  epoch: number;
}

/** Metadata of a volume, stored next to the volume's data. */
export interface StoredVolume {
  name: string;
  /**
   * Identity of this node's copy of the volume. Absent for an anonymous volume, and if the metadata is
   * damaged.
   */
  copy?: VolumeCopy;
  /** Creation time of this node's copy of the volume, in milliseconds since the epoch. */
  createdAtMs: number;
  /** Name or id of the last workload that mounted the volume; empty before the first mount. */
  workload: string;
  /** Mount path of the volume in the last workload that mounted it; empty before the first mount. */
  target: string;
  /** Id of the node that sent this copy and still owns the volume; absent if this node owns it. */
  takenFrom?: string;
  /**
   * Whether this copy was restored from a backup, and the cluster has not yet accepted it as the volume's
   * current data. {@linkcode VolumeStore.put} resets the flag.
   */
  isProvisional?: boolean;
  /** Whether this node has allowed another node to take over the volume. */
  isReleased?: boolean;
  /**
   * Whether this node has asked the cluster to protect the volume with a lease. The node may then use the
   * volume only while its lease is valid, so that another node can safely take over after the lease expires.
   */
  isLeased?: boolean;
  /** Whether the volume's data is, or may be, in a disk image, which is mounted at the volume's data path. */
  isMirrored?: boolean;
  /** Whether the volume's disk image is meant to have no mirrors. */
  isSingle?: boolean;
}

/**
 * The volumes of a node. Each volume is a directory with metadata and data. There is no other state, so a
 * reinstalled agent finds the volumes again.
 */
export class VolumeStore {
  /** `dir` is the absolute path of the directory with all volumes. */
  constructor(readonly dir: string) {}

  /** Returns the path of a volume's data, which exists once the volume was mounted. */
  dataPath(name: string): string {
    return `${this.path(name)}/data`;
  }

  /** Returns the path of a volume's directory. Throws `invalid` for an invalid name. */
  path(name: string): string {
    if (isVolumeName(name)) return `${this.dir}/${name}`;
    throw cannot(`use volume "${name.slice(0, 64)}"`, "invalid", VOLUME_NAME_RULE);
  }

  /** Returns all volumes, or reads only the wanted ones. They are ordered by name. */
  async list(isWanted: VolumeFilter = () => true): Promise<StoredVolume[]> {
    const names = (await directories(this.dir)).filter((name) => isWanted(name) && isVolumeName(name)).sort();
    return await Promise.all(names.map((name) => this.read(name)));
  }

  /** Returns a volume; undefined if there is none. */
  async get(name: string): Promise<StoredVolume | undefined> {
    return await isDirectory(this.path(name)) ? await this.read(name) : undefined;
  }

  /** Creates a volume without data, or updates the metadata of an existing volume. */
  async put({ name, copy, createdAtMs, workload, target }: StoredVolume): Promise<void> {
    const path = this.path(name);
    // Mode 0700 keeps out other users of the host, whose ids can coincide with the ids of file owners in the
    // volume.
    await makeDirectory(this.dir, { mode: 0o700 });
    await makeDirectory(path, { mode: 0o700 });
    await metadataFile(path).write({ name, copy, createdAtMs, workload, target });
  }

  /** Sets or clears a flag of an existing volume. Resolves when the change is on disk. */
  async mark(name: string, mark: VolumeMark, isSet: boolean): Promise<void> {
    const path = `${this.path(name)}/${mark}`;
    if (isSet) await Deno.writeFile(path, new Uint8Array(), { mode: 0o600 });
    else if (await exists(path)) await Deno.remove(path);
    await syncDirectory(this.path(name));
  }

  /**
   * Creates a volume atomically and durably: `fill` creates the directory `data` in a temporary directory,
   * which is then renamed. Throws `already-exists`. Set `isSynced` if `fill` syncs its own files, which
   * avoids walking the tree to sync them.
   */
  async create(
    volume: StoredVolume,
    fill: (dir: string) => Promise<void>,
    { isSynced = false } = {},
  ): Promise<void> {
    const path = this.path(volume.name);
    const refusal = cannot(`create volume "${volume.name}"`, "already-exists", "it exists already");
    if (await isDirectory(path)) throw refusal;
    // Build the volume in a temporary directory whose name has the same prefix as removed volumes. If the
    // creation is interrupted, `clean` then deletes the directory.
    const draft = `${this.dir}/${REMOVED}${crypto.randomUUID()}`;
    await makeDirectory(draft, { mode: 0o700 });
    try {
      await fill(draft);
      if (!isSynced) await syncTree(draft);
      await metadataFile(draft).write(volume);
      await Deno.rename(draft, path);
    } catch (error) {
      await Deno.remove(draft, { recursive: true });
      throw await isDirectory(path) ? refusal : error;
    }
    // Sync the rename. Otherwise, the directory could have its temporary name after a power failure, and be
    // deleted as an interrupted creation.
    await syncDirectory(this.dir);
  }

  /** Renames a volume, which must not be mounted. Throws `already-exists`. */
  async rename(name: string, newName: string): Promise<void> {
    if (await isDirectory(this.path(newName))) {
      throw cannot(`rename volume "${name}"`, "already-exists", `"${newName}" exists already`);
    }
    await Deno.rename(this.path(name), this.path(newName));
    await syncDirectory(this.dir);
  }

  /** Deletes a volume and its data, if it exists. The volume must not be mounted. */
  async remove(name: string): Promise<void> {
    await (await this.hide(name))();
  }

  /** Removes a volume immediately by renaming its directory. Returns a function that deletes the data, which may take long. */
  hide(name: string): Promise<() => Promise<void>> {
    return this.hideDirectory(this.path(name));
  }

  /**
   * Removes a directory inside the volumes directory immediately, by renaming it. Returns a function that
   * deletes the data, which may take long. {@linkcode hide} does this for a whole volume.
   */
  async hideDirectory(path: string): Promise<() => Promise<void>> {
    const removed = `${this.dir}/${REMOVED}${crypto.randomUUID()}`;
    try {
      await Deno.rename(path, removed);
    } catch (error) {
      if (error instanceof Deno.errors.NotFound) return () => Promise.resolve();
      throw error;
    }
    await syncDirectory(this.dir);
    return () => Deno.remove(removed, { recursive: true });
  }

  /**
   * Finds the directories of volumes whose deletion was interrupted. Returns a function that deletes them,
   * which may take long.
   */
  async clean(): Promise<() => Promise<void>> {
    const names = (await directories(this.dir)).filter((name) => name.startsWith(REMOVED));
    return async () => {
      await allDone(names.map((name) => Deno.remove(`${this.dir}/${name}`, { recursive: true })));
    };
  }

  /**
   * Reads a volume's metadata from the directory `dir`. Replaces damaged values with defaults, so that the
   * data can still be used.
   */
  async read(name: string, dir = this.path(name)): Promise<StoredVolume> {
    const [stored, files = []] = await Promise.all([
      metadataFile(dir).read(),
      readdir(dir).catch(ignoreMissing),
    ]);
    const [isTaken, isReleased, isLeased, isMirrored] = [TAKEN_FROM_FILE, "released", "leased", "mirrored"]
      .map((file) => files.includes(file));
    const takenFrom = isTaken ? await readIfExists(`${dir}/${TAKEN_FROM_FILE}`) : undefined;
    const { copy, createdAtMs, workload, target, isProvisional } = stored ?? {};
    return {
      ...(takenFrom !== undefined && { takenFrom }),
      ...(isProvisional === true && { isProvisional }),
      ...(isReleased && { isReleased }),
      ...(isLeased && { isLeased }),
      ...(files.includes("single") && { isSingle: true }),
      ...(isMirrored && { isMirrored }),
      ...(isCopy(copy) && { copy }),
      name,
      createdAtMs: Number.isSafeInteger(createdAtMs) ? createdAtMs! : 0,
      workload: typeof workload === "string" ? workload : "",
      target: typeof target === "string" ? target : "",
    };
  }
}

function metadataFile(dir: string): JsonFile<Partial<StoredVolume>> {
  return new JsonFile(`${dir}/volume.json`, { onDamage: () => undefined });
}

function isCopy(copy: Partial<VolumeCopy> | undefined): copy is VolumeCopy {
  return typeof copy?.id === "string" && typeof copy.volumeId === "string" &&
    Number.isSafeInteger(copy.generation) && Number.isSafeInteger(copy.epoch);
}
