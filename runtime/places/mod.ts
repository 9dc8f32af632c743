/**
 * Covered folders: a volume is mounted at the path from which it came. Such a path has three layers: a bare, immutable folder, a mount on
 * which every access fails, and, while this node has the volume, the cover with the live files. {@linkcode PlaceMounts} changes them,
 * place_store.ts has root's consent, transitions.ts exchanges them with a plain folder, and plain_copy.ts fills that.
 * agent/storage/places decides when to cover.
 */

import { existsSync, readdirSync } from "node:fs";
import { basename, dirname } from "node:path";
import { type ForeignFile, openRoot, openWithoutLinks, PathError } from "../files/foreign_trees.ts";
import { sleep } from "../lib/async.ts";
import { RuntimeError } from "../lib/errors.ts";
import { retry } from "../lib/retry.ts";
import { VOLUMES_DIR, VolumeStore } from "../volumes/mod.ts";
import { type HostMount, mountId, mountsAt, readMountTable } from "../volumes/mount_table.ts";
import { ORIGINALS } from "../volumes/names.ts";
import { coversIn, coversOf, hasDiskAt, mountsOfPlace, openMount } from "./covers.ts";
import { PlaceCalls } from "./place_calls.ts";
import { locationOf, type Place, type PlacedFolder, PlaceStore } from "./place_store.ts";
import { programsIn, remainingWriters } from "./programs.ts";
import { UNMAPPED_ID } from "../userns/id_ranges.ts";

/** How long the programs of the machine may take to close their files. */
const CLOSING = { giveUpAfterMs: 3_000, pause: () => sleep(200) };

/** The mounts of this machine's places. No method follows a symbolic link, in the path or in the volume. */
export class PlaceMounts {
  readonly calls = new PlaceCalls();
  readonly volumes: VolumeStore;
  readonly store: PlaceStore;

  constructor(dataDir: string) {
    this.store = new PlaceStore(dataDir);
    this.volumes = new VolumeStore(`${dataDir}/${VOLUMES_DIR}`);
  }

  /**
   * Sets up the failing mount of a place that was taken, unless its path leads there. Throws `precondition` without its bare folder: a new
   * one would be hidden by a disk that is mounted later.
   */
  block(place: Place): void {
    if (mountsOfPlace(place).failing !== undefined) return;
    const { id, application, isMountPoint } = place;
    const path = locationOf(place);
    if (!existsSync(path)) {
      throw refusal(place, "it is missing; mount its disk, or else create it as an empty folder");
    }
    using parent = openWithoutLinks(dirname(path));
    using bare = parent.open(basename(path));
    if (!isMountPoint && (hasDiskAt(path) || !isBare(bare))) {
      throw refusal(place, "the path leads to other files; unmount them, or move them away");
    }
    this.calls.mountFailing(bare, { source: `hypercore:${application}`, type: `fuse.${id}` });
    if (!isMountPoint) this.calls.setImmutable(bare, true);
    // The cover then comes and goes in the namespaces of services too.
    using failing = parent.open(basename(path));
    this.calls.setPropagation(failing, "shared");
  }

  /** Opens the file system below a place that is a mount point. The path fails until it is covered again. */
  openBelow(place: Place): ForeignFile {
    this.unblock(place);
    try {
      return openWithoutLinks(locationOf(place));
    } finally {
      this.block(place);
    }
  }

  /** Makes the result of {@linkcode openBelow} read-only, since the root of a file system cannot be deleted under a shell. Stores that. */
  async freeze(place: Place, below: ForeignFile): Promise<Place> {
    const mount = readMountTable().find(({ id }) => id === mountId(below.fd));
    if (mount?.path !== locationOf(place) || mount.options[0] !== "rw") return place;
    const frozen = await this.store.put({ ...place, isFrozen: true });
    this.calls.makeReadOnly(below);
    return frozen;
  }

  /** Undoes {@linkcode freeze}. */
  thaw(place: Place, below: ForeignFile): void {
    if (place.isFrozen && hasDiskAt(locationOf(place))) this.calls.makeWritable(below);
  }

  /** Removes all mounts of a place. The caller replaces the bare folder at once. */
  unblock(place: Place): void {
    this.uncover(place);
    for (let failing; (failing = mountsOfPlace(place).failing);) this.#detach(failing);
  }

  /** Opens the files of a place in its volume. Throws if they are missing, or their image is not mounted. */
  async openFiles(place: PlacedFolder): Promise<ForeignFile> {
    const { volume } = place;
    const isImage = (await this.volumes.get(volume))?.isMirrored;
    using opened = new DisposableStack();
    const outer = opened.use(openRoot(this.volumes.path(volume)));
    const files = opened.use(openRoot(this.volumes.dataPath(volume)));
    if (isImage && mountId(files.fd) === mountId(outer.fd)) {
      throw new AbsentFiles(place, "its volume is not mounted");
    }
    return files.open(".");
  }

  /** Mounts the result of {@linkcode openFiles} over the failing mount. */
  cover(place: Place, files: ForeignFile): void {
    this.block(place);
    using failing = openMount(mountsOfPlace(place).failing!);
    this.calls.bind(files, failing);
  }

  /** Forbids or allows bind mounts of a cover, and of the folders in it. */
  setUnbindable(cover: HostMount, isUnbindable: boolean): void {
    if (cover.isUnbindable === isUnbindable) return;
    using opened = openMount(cover);
    this.calls.setPropagation(opened, isUnbindable ? "unbindable" : "private");
  }

  /** Lets the path fail. Files that are open stay usable; without such, a shell in the folder can no longer write. */
  uncover(place: Place): void {
    for (let cover; (cover = coversOf(place).at(0));) {
      using opened = openMount(cover);
      this.calls.makeReadOnly(opened);
      this.calls.detach(opened);
    }
  }

  /**
   * Lets the path fail, and makes sure that no program of the machine can write to its files any more, as the last pass of a copy needs.
   * Throws `precondition` with the programs that keep files open for writing.
   */
  async seal(place: Place, stopContainers?: () => Promise<void> | undefined): Promise<void> {
    await retry(async () => {
      for (const cover of coversOf(place)) {
        using opened = openMount(cover);
        if (!this.calls.makeReadOnly(opened)) {
          throw busy(place, await programsIn(cover.path, { isWriting: true }));
        }
      }
      this.uncover(place);
      await stopContainers?.();
      using files = await this.openFiles(place).catch(ignoreAbsentFiles);
      const writers = await remainingWriters(place.id, files);
      // These covers are hidden by later mounts.
      for (const { path } of coversIn(readMountTable(), place.id)) {
        writers.push(...await programsIn(path, { isWriting: true }));
      }
      if (writers.length > 0) throw busy(place, writers);
    }, CLOSING);
  }

  /**
   * Opens a folder of root to which the entries of `parent` can be renamed. It is as far from them as their file system allows, where
   * Git, builds and backups of the project do not find it.
   */
  async openOriginals(parent: ForeignFile): Promise<ForeignFile> {
    const path = await Deno.readLink(parent.path);
    const { dev } = await Deno.stat(parent.path);
    const dataDir = await Deno.realPath(this.store.dataDir);
    for (const candidate of [dataDir, mountsAt(path)[0].path, path]) {
      using outer = candidate === path ? parent.open(".") : openWithoutLinks(candidate);
      if (mountId(outer.fd) !== mountId(parent.fd) || (await Deno.stat(outer.path)).dev !== dev) continue;
      using originals = this.calls.openOrCreate({ parent: outer, name: ORIGINALS });
      if (candidate !== dataDir && !closeToWorkloads(originals)) continue;
      await Deno.writeTextFile(`${originals.path}/.gitignore`, "*\n", { createNew: true }).catch((error) => {
        if (!(error instanceof Deno.errors.AlreadyExists)) throw error;
      });
      return originals.open(".");
    }
    throw new RuntimeError(
      "precondition",
      `Cannot use "${path}/${ORIGINALS}": others than root may have access to it; rename it`,
    );
  }

  #detach(mount: HostMount): void {
    using opened = openMount(mount);
    this.calls.detach(opened);
  }
}

/** Reports whether a folder is empty. */
export function isBare({ path }: ForeignFile): boolean {
  return readdirSync(path).length === 0;
}

/**
 * Gives a new folder of root an owner that no user namespace knows. The root of a workload that mounts a folder around it can then neither
 * enter, rename nor take it. Returns false if others may have access to it, or to something in it.
 */
function closeToWorkloads({ path }: ForeignFile): boolean {
  const isPrivateTo = (owner: number) => {
    const { isDirectory, uid, mode } = Deno.statSync(path);
    return isDirectory && uid === owner && (mode! & 0o077) === 0;
  };
  if (!isPrivateTo(0)) return isPrivateTo(UNMAPPED_ID);
  Deno.chownSync(path, UNMAPPED_ID, 0);
  if (isPrivateTo(UNMAPPED_ID) && readdirSync(path).length === 0) return true;
  Deno.chownSync(path, 0, 0);
  return false;
}

/** Error for a place whose files this node certainly does not have at their path in the volume. */
class AbsentFiles extends RuntimeError {
  constructor(place: PlacedFolder, reason: string) {
    super("precondition", refusal(place, reason).message);
  }
}

/** Throws every error that leaves open whether the files are there. */
function ignoreAbsentFiles(error: unknown): undefined {
  const isAbsent = error instanceof AbsentFiles || (error instanceof PathError && error.code === "not-found");
  if (!isAbsent) throw error;
}

/** Returns why a path cannot be covered. */
export function refusal({ path }: PlacedFolder, reason: string): RuntimeError {
  return new RuntimeError("precondition", `Cannot show the live files at "${path}": ${reason}`);
}

function busy(place: Place, programs: readonly string[]): RuntimeError {
  const who = programs.join(", ") || "a program of the machine";
  return new RuntimeError(
    "precondition",
    `Cannot take the files away from "${
      locationOf(place)
    }": what ${who} still writes there would be lost; end that, and try again`,
  );
}
