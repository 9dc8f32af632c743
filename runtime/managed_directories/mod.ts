/**
 * Managed directories: host directories whose files were moved into a volume, which is then mounted at the
 * same path. Such a path has three layers:
 *
 * - an empty, immutable directory;
 * - the failing mount, on which every access fails;
 * - the live mount with the actual files, while this node has the volume.
 *
 * The class in this file changes these layers. The other files store root's consent, convert between ordinary
 * and managed directories (`transitions.ts`), block writes meanwhile (`write_block.ts`), and copy the files
 * back to an ordinary directory (`plain_copy.ts`). The agent's storage subsystem decides when to convert and mount.
 */

import { existsSync, readdirSync } from "node:fs";
import { basename, dirname } from "node:path";
import { type ForeignFile, openRoot, openWithoutLinks, PathError } from "../trees/foreign_trees.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { retry } from "../lib/retry.ts";
import { VOLUMES_DIR, VolumeStore } from "../volumes/mod.ts";
import { type HostMount, mountId, mountsAt, readMountTable } from "../volumes/mount_table.ts";
import { OLD_DIRECTORIES } from "../volumes/names.ts";
import {
  hasDiskAt,
  liveMountsIn,
  managedDirectoriesOf,
  mountsOfManagedDirectory,
  openMount,
} from "./layers.ts";
import { ManagedMountCalls } from "./mount_calls.ts";
import { locationOf, type ManagedDirectory, ManagedDirectoryStore, type VolumeAtPath } from "./store.ts";
import { CLOSING, programsIn, remainingWriters } from "./programs.ts";
import { UNMAPPED_ID } from "../userns/id_ranges.ts";

/**
 * Manages the mounts of this machine's managed directories. No method follows a symbolic link, either in the
 * path or in the volume.
 */
export class ManagedMounts {
  readonly calls = new ManagedMountCalls();
  readonly volumes: VolumeStore;
  readonly store: ManagedDirectoryStore;

  constructor(dataDir: string) {
    this.store = new ManagedDirectoryStore(dataDir);
    this.volumes = new VolumeStore(`${dataDir}/${VOLUMES_DIR}`);
  }

  /**
   * Mounts a placeholder at a managed directory on which every access fails, unless the placeholder is
   * already there. Throws `precondition` if the mount point is missing. The mount point is not created,
   * because it may belong on a disk that is not mounted yet, and that disk would hide it.
   */
  block(managed: ManagedDirectory): void {
    if (mountsOfManagedDirectory(managed).failing !== undefined) return;
    const { id, application, isMountPoint } = managed;
    const path = locationOf(managed);
    if (!existsSync(path)) {
      throw refusal(managed, "it is missing; mount its disk, or else create it as an empty directory");
    }
    using parent = openWithoutLinks(dirname(path));
    using bare = parent.open(basename(path));
    if (!isMountPoint && (hasDiskAt(path) || !isEmpty(bare))) {
      throw refusal(managed, "other files are at that path now; unmount them, or move them away");
    }
    this.calls.mountFailing(bare, { source: `hypercore:${application}`, type: `fuse.${id}` });
    if (!isMountPoint) this.calls.setImmutable(bare, true);
    // Give shared propagation to the placeholder that was just mounted on the directory. Later mounts and
    // unmounts of the volume on top of it then also appear in the mount namespaces of systemd services.
    using failing = parent.open(basename(path));
    this.calls.setPropagation(failing, "shared");
  }

  /**
   * Opens the user's own file system that was mounted at a path before the path became a managed directory.
   * This removes the managed directory's mounts for an instant. Afterwards, access to the path fails until
   * the volume is mounted there again.
   */
  openBelow(managed: ManagedDirectory): ForeignFile {
    this.unblock(managed);
    try {
      return openWithoutLinks(locationOf(managed));
    } finally {
      this.block(managed);
    }
  }

  /** Makes the disk below a managed directory writable again, if the conversion has made it read-only. */
  thaw(managed: ManagedDirectory, below: ForeignFile): void {
    if (managed.isFrozen && hasDiskAt(locationOf(managed))) this.calls.makeWritable(below);
  }

  /**
   * Unmounts both the volume and the placeholder mount from a managed directory's path. This exposes the
   * empty directory beneath them, which the caller must replace or mount over at once.
   */
  unblock(managed: ManagedDirectory): void {
    this.unmountLive(managed);
    for (let failing; (failing = mountsOfManagedDirectory(managed).failing);) this.#detach(failing);
  }

  /**
   * Opens the files of a managed directory through its volume. Throws if the files are missing, or if the
   * volume's disk image is not mounted.
   */
  async openFiles(managed: VolumeAtPath): Promise<ForeignFile> {
    const { volume } = managed;
    const isImage = (await this.volumes.get(volume))?.isMirrored;
    using opened = new DisposableStack();
    const outer = opened.use(openRoot(this.volumes.path(volume)));
    const files = opened.use(openRoot(this.volumes.dataPath(volume)));
    if (isImage && mountId(files.fd) === mountId(outer.fd)) {
      throw new AbsentFiles(managed, "its volume is not mounted");
    }
    return files.open(".");
  }

  /**
   * Mounts the volume's files, as opened by {@linkcode openFiles}, at the managed directory. They go on top
   * of the placeholder mount on which every access fails.
   */
  cover(managed: ManagedDirectory, files: ForeignFile): void {
    this.block(managed);
    using failing = openMount(mountsOfManagedDirectory(managed).failing!);
    this.calls.bind(files, failing);
  }

  /**
   * Forbids or allows bind mounts of a managed directory and of its subdirectories. `live` is the mount of
   * the volume's files at that directory.
   */
  setUnbindable(live: HostMount, isUnbindable: boolean): void {
    if (live.isUnbindable === isUnbindable) return;
    using opened = openMount(live);
    this.calls.setPropagation(opened, isUnbindable ? "unbindable" : "private");
  }

  /**
   * Unmounts the volume's files from a managed directory, so that access to the path fails. Open files stay
   * usable. If no file is open for writing, a shell that is inside the directory can no longer write either.
   */
  unmountLive(managed: ManagedDirectory): void {
    for (let live; (live = managedDirectoriesOf(managed).at(0));) {
      using opened = openMount(live);
      this.calls.makeReadOnly(opened);
      this.calls.detach(opened);
    }
  }

  /**
   * Unmounts the volume's files from a managed directory, and ensures that no program on the host can still
   * write to them. This is required before the files are copied elsewhere for the last time. Throws
   * `precondition`, naming the programs that have files open for writing.
   */
  async seal(managed: ManagedDirectory, stopContainers?: () => Promise<void> | undefined): Promise<void> {
    await retry(async () => {
      for (const live of managedDirectoriesOf(managed)) {
        using opened = openMount(live);
        if (!this.calls.makeReadOnly(opened)) {
          throw busy(managed, await programsIn(live.path, { isWriting: true }));
        }
      }
      this.unmountLive(managed);
      await stopContainers?.();
      using files = await this.openFiles(managed).catch(ignoreAbsentFiles);
      const writers = await remainingWriters(managed.id, files);
      // Some mounts of the volume could not be unmounted, because later mounts hide them. Check whether
      // programs are writing through those mounts too.
      for (const { path } of liveMountsIn(readMountTable(), managed.id)) {
        writers.push(...await programsIn(path, { isWriting: true }));
      }
      if (writers.length > 0) throw busy(managed, writers);
    }, CLOSING);
  }

  /**
   * Opens the root-owned directory in which a host directory's old files are kept after it has been converted
   * to a managed directory. It is on the same file system as `parent`, so that the files can be moved there
   * by a rename. It is as far from `parent` as possible, so that Git, builds and backups of the project do
   * not find it.
   */
  async openOldDirectories(parent: ForeignFile): Promise<ForeignFile> {
    const path = await Deno.readLink(parent.path);
    const { dev } = await Deno.stat(parent.path);
    const dataDir = await Deno.realPath(this.store.dataDir);
    for (const candidate of [dataDir, mountsAt(path)[0].path, path]) {
      using outer = candidate === path ? parent.open(".") : openWithoutLinks(candidate);
      if (mountId(outer.fd) !== mountId(parent.fd) || (await Deno.stat(outer.path)).dev !== dev) continue;
      using oldDirectories = this.calls.openOrCreate({ parent: outer, name: OLD_DIRECTORIES });
      if (candidate !== dataDir && !closeToWorkloads(oldDirectories)) continue;
      await Deno.writeTextFile(`${oldDirectories.path}/.gitignore`, "*\n", { createNew: true }).catch(
        (error) => {
          if (!(error instanceof Deno.errors.AlreadyExists)) throw error;
        },
      );
      return oldDirectories.open(".");
    }
    const reason = "users other than root may have access to it; rename it";
    throw cannot(`use "${path}/${OLD_DIRECTORIES}"`, "precondition", reason);
  }

  #detach(mount: HostMount): void {
    using opened = openMount(mount);
    this.calls.detach(opened);
  }
}

/** Returns whether a directory is empty. */
export function isEmpty({ path }: ForeignFile): boolean {
  return readdirSync(path).length === 0;
}

/**
 * Gives a new, root-owned directory an owner that is not mapped in any user namespace. Root in a workload
 * that mounts an ancestor directory can then neither enter, rename nor chown it. Returns false if other users
 * may have access to the directory or its content.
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

/** Error for a managed directory whose files are definitely not present in the volume on this node. */
class AbsentFiles extends RuntimeError {
  constructor(managed: VolumeAtPath, reason: string) {
    super("precondition", reason, { action: refusal(managed, reason).action });
  }
}

/** Ignores errors that mean the files are definitely absent, and rethrows all others. */
function ignoreAbsentFiles(error: unknown): undefined {
  const isAbsent = error instanceof AbsentFiles || (error instanceof PathError && error.code === "not-found");
  if (!isAbsent) throw error;
}

/** Returns the error for a managed directory that cannot be mounted. */
export function refusal({ path }: VolumeAtPath, reason: string): RuntimeError {
  return cannot(`mount the managed directory "${path}"`, "precondition", reason);
}

function busy(managed: ManagedDirectory, programs: readonly string[]): RuntimeError {
  const who = programs.join(", ") || "a program on this machine";
  const reason = `${who} is still writing there, and those writes would be lost; stop it, and try again`;
  return cannot(`unmount the managed directory "${locationOf(managed)}"`, "precondition", reason);
}
