/**
 * Covered folders: a volume is mounted at the path from which it came. Such a path has three layers: a bare, immutable folder, a mount on
 * which every access fails, and, while this node has the volume, the live mount with the live files. {@linkcode CoverMounts} changes them,
 * cover_store.ts has root's consent, transitions.ts exchanges them with a plain folder, and plain_copy.ts fills that.
 * agent/storage/covers decides when to cover.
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
import { coversOf, hasDiskAt, liveMountsIn, mountsOfCover, openMount } from "./layers.ts";
import { CoverCalls } from "./cover_calls.ts";
import { type Cover, CoverStore, locationOf, type VolumeAtPath } from "./cover_store.ts";
import { programsIn, remainingWriters } from "./programs.ts";
import { UNMAPPED_ID } from "../userns/id_ranges.ts";

/** How long the programs of the machine may take to close their files. */
const CLOSING = { giveUpAfterMs: 3_000, pause: () => sleep(200) };

/** The mounts of this machine's covers. No method follows a symbolic link, in the path or in the volume. */
export class CoverMounts {
  readonly calls = new CoverCalls();
  readonly volumes: VolumeStore;
  readonly store: CoverStore;

  constructor(dataDir: string) {
    this.store = new CoverStore(dataDir);
    this.volumes = new VolumeStore(`${dataDir}/${VOLUMES_DIR}`);
  }

  /**
   * Sets up the failing mount of a cover that was taken, unless its path leads there. Throws `precondition` without its bare folder: a new
   * one would be hidden by a disk that is mounted later.
   */
  block(cover: Cover): void {
    if (mountsOfCover(cover).failing !== undefined) return;
    const { id, application, isMountPoint } = cover;
    const path = locationOf(cover);
    if (!existsSync(path)) {
      throw refusal(cover, "it is missing; mount its disk, or else create it as an empty directory");
    }
    using parent = openWithoutLinks(dirname(path));
    using bare = parent.open(basename(path));
    if (!isMountPoint && (hasDiskAt(path) || !isBare(bare))) {
      throw refusal(cover, "other files are at that path now; unmount them, or move them away");
    }
    this.calls.mountFailing(bare, { source: `hypercore:${application}`, type: `fuse.${id}` });
    if (!isMountPoint) this.calls.setImmutable(bare, true);
    // The live mount then comes and goes in the namespaces of services too.
    using failing = parent.open(basename(path));
    this.calls.setPropagation(failing, "shared");
  }

  /** Opens the file system below a cover that is a mount point. The path fails until it is covered again. */
  openBelow(cover: Cover): ForeignFile {
    this.unblock(cover);
    try {
      return openWithoutLinks(locationOf(cover));
    } finally {
      this.block(cover);
    }
  }

  /** Makes the result of {@linkcode openBelow} read-only, since the root of a file system cannot be deleted under a shell. Stores that. */
  async freeze(cover: Cover, below: ForeignFile): Promise<Cover> {
    const mount = readMountTable().find(({ id }) => id === mountId(below.fd));
    if (mount?.path !== locationOf(cover) || mount.options[0] !== "rw") return cover;
    const frozen = await this.store.put({ ...cover, isFrozen: true });
    this.calls.makeReadOnly(below);
    return frozen;
  }

  /** Undoes {@linkcode freeze}. */
  thaw(cover: Cover, below: ForeignFile): void {
    if (cover.isFrozen && hasDiskAt(locationOf(cover))) this.calls.makeWritable(below);
  }

  /** Removes all mounts of a cover. The caller replaces the bare folder at once. */
  unblock(cover: Cover): void {
    this.uncover(cover);
    for (let failing; (failing = mountsOfCover(cover).failing);) this.#detach(failing);
  }

  /** Opens the files of a cover in its volume. Throws if they are missing, or their image is not mounted. */
  async openFiles(cover: VolumeAtPath): Promise<ForeignFile> {
    const { volume } = cover;
    const isImage = (await this.volumes.get(volume))?.isMirrored;
    using opened = new DisposableStack();
    const outer = opened.use(openRoot(this.volumes.path(volume)));
    const files = opened.use(openRoot(this.volumes.dataPath(volume)));
    if (isImage && mountId(files.fd) === mountId(outer.fd)) {
      throw new AbsentFiles(cover, "its volume is not mounted");
    }
    return files.open(".");
  }

  /** Mounts the result of {@linkcode openFiles} over the failing mount. */
  cover(cover: Cover, files: ForeignFile): void {
    this.block(cover);
    using failing = openMount(mountsOfCover(cover).failing!);
    this.calls.bind(files, failing);
  }

  /** Forbids or allows bind mounts of a live mount, and of the folders in it. */
  setUnbindable(live: HostMount, isUnbindable: boolean): void {
    if (live.isUnbindable === isUnbindable) return;
    using opened = openMount(live);
    this.calls.setPropagation(opened, isUnbindable ? "unbindable" : "private");
  }

  /** Lets the path fail. Files that are open stay usable; without such, a shell in the folder can no longer write. */
  uncover(cover: Cover): void {
    for (let live; (live = coversOf(cover).at(0));) {
      using opened = openMount(live);
      this.calls.makeReadOnly(opened);
      this.calls.detach(opened);
    }
  }

  /**
   * Lets the path fail, and makes sure that no program of the machine can write to its files any more, as the last pass of a copy needs.
   * Throws `precondition` with the programs that keep files open for writing.
   */
  async seal(cover: Cover, stopContainers?: () => Promise<void> | undefined): Promise<void> {
    await retry(async () => {
      for (const live of coversOf(cover)) {
        using opened = openMount(live);
        if (!this.calls.makeReadOnly(opened)) {
          throw busy(cover, await programsIn(live.path, { isWriting: true }));
        }
      }
      this.uncover(cover);
      await stopContainers?.();
      using files = await this.openFiles(cover).catch(ignoreAbsentFiles);
      const writers = await remainingWriters(cover.id, files);
      // These covers are hidden by later mounts.
      for (const { path } of liveMountsIn(readMountTable(), cover.id)) {
        writers.push(...await programsIn(path, { isWriting: true }));
      }
      if (writers.length > 0) throw busy(cover, writers);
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
      `Cannot use "${path}/${ORIGINALS}": users other than root may have access to it; rename it`,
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

/** Error for a cover whose files this node certainly does not have at their path in the volume. */
class AbsentFiles extends RuntimeError {
  constructor(cover: VolumeAtPath, reason: string) {
    super("precondition", refusal(cover, reason).message);
  }
}

/** Throws every error that leaves open whether the files are there. */
function ignoreAbsentFiles(error: unknown): undefined {
  const isAbsent = error instanceof AbsentFiles || (error instanceof PathError && error.code === "not-found");
  if (!isAbsent) throw error;
}

/** Returns why a path cannot be covered. */
export function refusal({ path }: VolumeAtPath, reason: string): RuntimeError {
  return new RuntimeError("precondition", `Cannot mount the managed directory "${path}": ${reason}`);
}

function busy(cover: Cover, programs: readonly string[]): RuntimeError {
  const who = programs.join(", ") || "a program on this machine";
  return new RuntimeError(
    "precondition",
    `Cannot unmount the managed directory "${
      locationOf(cover)
    }": ${who} is still writing there, and those writes would be lost; stop it, and try again`,
  );
}
