import { readdir } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { diskLevelOf, formatSize } from "../kernel/disk_level.ts";
import { type ForeignFile, openRoot } from "../trees/foreign_trees.ts";
import { cannot, type RuntimeError } from "../lib/errors.ts";
import { exists, isEmptyDirectory, removeAll, syncDirectory } from "../lib/files.ts";
import { type IdMaps, mountAtPrivatePath } from "../userns/private_mount.ts";
import { unpackFiles, volumeSize } from "../volumes/file_tools.ts";
import { LiveCopy } from "../volumes/live_copy.ts";
import { mountsAt } from "../volumes/mount_table.ts";
import { DISK_ENTRIES, nameWithTime } from "../volumes/names.ts";
import { removeSetuidAndDevices } from "../volumes/setuid_files.ts";
import { UnsyncedChanges } from "../volumes/sync_changes.ts";
import { ManagedMounts } from "./mod.ts";
import type { Entry } from "./mount_calls.ts";
import { locationOf, type ManagedDirectory, type ManagedDirectoryStore, type VolumeAtPath } from "./store.ts";
import { ManagedDirectoryTransitions } from "./transitions.ts";
import { WriteBlocks } from "./write_block.ts";

/**
 * Name of the subdirectory that receives the files when a volume is copied to a host path. It is inside a
 * staging directory that only root can enter.
 */
const FILES = "files";
/**
 * When volumes are copied to host paths, the free space that must remain for other programs on the same disk,
 * as a fraction of the copied data's size.
 */
const MARGIN = 0.1;

/** A host path to which the files of a volume are copied. */
export interface Destination extends VolumeAtPath {
  /**
   * Relative path of the file or directory to copy from the volume. If empty or absent, the whole volume is
   * copied.
   */
  inner?: string;
  /**
   * Whether the destination is inaccessible to the machine's ordinary users, so that setuid files and device
   * files may be kept.
   */
  isPrivate?: boolean;
  /** Id maps of a user namespace. Set if the copied files must be owned by that namespace's host ids. */
  idMaps?: IdMaps;
  /** Upper bound of the size of the files to copy, in bytes. Set only if the volume is on another node. */
  remoteBytes?: number;
}

/**
 * Copies the files of a volume to an ordinary host directory or file. The files are first collected in a
 * draft directory on the destination's file system, either by the steps of `LiveCopy` or by {@linkcode
 * receive}. {@linkcode install} then moves them into place. If the process is killed, a later instance
 * continues with the same draft. No method follows a symbolic link.
 */
export class PlainCopy implements Disposable {
  readonly #held = new DisposableStack();
  readonly #store: ManagedDirectoryStore;
  readonly #mounts: ManagedMounts;
  #managed: ManagedDirectory | undefined;
  #target!: Entry;
  /**
   * The directory to which the volume's files are copied. Set only if that directory cannot be renamed, in
   * which case its entries are replaced one by one.
   */
  #fixed: ForeignFile | undefined;
  /**
   * The directory that holds the staged copy of the volume's files. After the copy is moved into place, it
   * holds the files that were replaced.
   */
  #oldDirectories!: ForeignFile;
  #draft!: ForeignFile;
  #live: { files: ForeignFile; copy: LiveCopy } | undefined;

  private constructor(readonly destination: Destination, store: ManagedDirectoryStore) {
    this.#store = store;
    this.#mounts = new ManagedMounts(store.dataDir);
  }

  /**
   * Prepares to copy a volume's files to the host path `destination`, and creates the missing parent
   * directories. Throws `precondition` if the path cannot be replaced.
   */
  static async open(destination: Destination, store: ManagedDirectoryStore): Promise<PlainCopy> {
    using opening = new DisposableStack();
    const copy = opening.use(new PlainCopy(destination, store));
    await copy.#openTarget();
    await copy.#openDraft();
    opening.move();
    return copy;
  }

  /**
   * Throws `exhausted` unless the disks have enough free space to copy all these volumes to their host paths.
   * If a disk is short of space, first calls `reclaim` with the number of bytes needed there.
   */
  static async requireSpace(
    copies: readonly PlainCopy[],
    { reclaim, signal }: { reclaim: (bytes: number) => Promise<void>; signal: AbortSignal },
  ): Promise<void> {
    const needs = new Map<number, number>();
    for (const copy of copies) {
      const { path } = copy.#draft;
      const { dev } = await Deno.stat(path);
      const neededBytes = (needs.get(dev) ?? 0) + await copy.#missingBytes(signal) * (1 + MARGIN);
      needs.set(dev, neededBytes);
      if (neededBytes > (await diskLevelOf(path)).free.bytes) await reclaim(neededBytes);
      const { free } = await diskLevelOf(path);
      if (neededBytes <= free.bytes) continue;
      const reason = `${formatSize(neededBytes)} are needed on its disk, and ${
        formatSize(free.bytes)
      } are free`;
      throw cannot(`write "${copy.destination.path}"`, "exhausted", `${reason}; free some space`);
    }
  }

  /** Whether the destination path was a managed directory when this object was created. */
  get isCovered(): boolean {
    return this.#managed !== undefined;
  }

  /**
   * Returns whether the volume's files still have to be copied to the destination. That is so if an
   * interrupted attempt has left a staging directory, or if the destination is still a managed directory, is
   * missing or is empty.
   */
  async isPending(): Promise<boolean> {
    if (this.#managed !== undefined || await this.#draft.stat(FILES) !== undefined) return true;
    return !await exists(this.destination.path) || await isEmptyDirectory(this.destination.path);
  }

  async begin(signal: AbortSignal): Promise<void> {
    const files = this.#held.use(await this.#mounts.openFiles(this.destination));
    const omitsSetuidAndDevices = !this.destination.isPrivate;
    const options = { target: await this.#mountDraft(), omitsSetuidAndDevices };
    this.#live = { files, copy: this.#held.use(new LiveCopy(files, options)) };
    await this.#live.copy.begin(signal);
    await this.#checked();
  }

  catchUp(signal: AbortSignal): Promise<void> {
    return this.#live!.copy.catchUp(signal);
  }

  /**
   * Copies the volume's remaining changes to the staging directory, after the workloads have stopped. If the
   * copy will replace a managed directory, access to that directory fails from now on. Throws `precondition`
   * if programs still write to that directory.
   */
  async finish(signal: AbortSignal): Promise<void> {
    await this.#seal();
    await this.#live!.copy.finish(signal);
    using present = await this.#mounts.openFiles(this.destination);
    const [was, is] = await Promise.all([this.#live!.files, present].map(({ path }) => Deno.stat(path)));
    if (was.dev !== is.dev || was.ino !== is.ino) {
      throw this.#refusal("its volume was replaced meanwhile; try again");
    }
    await this.#checked();
  }

  /**
   * Fills the staging directory from a tar archive of the volume. This is the alternative to copying from a
   * local volume.
   */
  async receive(archive: AsyncIterable<Uint8Array>, signal: AbortSignal): Promise<void> {
    await this.#seal();
    const files = await this.#mountDraft();
    const unsynced = new UnsyncedChanges(files);
    for (const name of await readdir(files)) await removeAll(`${files}/${name}`);
    const { isPrivate } = this.destination;
    await unpackFiles(files, archive, signal, isPrivate ? [] : ["--xattrs-exclude=security.capability"]);
    if (!isPrivate) await removeSetuidAndDevices(files, signal);
    await unsynced.sync(signal);
    await this.#checked();
  }

  /**
   * Moves the staged copy of the volume's files to the destination path, which stops being a managed
   * directory if it was one. Returns the path to which the destination's previous files were moved, or
   * undefined if there were none.
   */
  async install(): Promise<string | undefined> {
    const from = await this.#checked();
    const managed = this.#managed;
    const name = nameWithTime(`${crypto.randomUUID().slice(0, 6)}-${this.#target.name}`, Date.now());
    const aside = { parent: this.#oldDirectories, name };
    if (this.#fixed !== undefined) await this.#swapEntries(from, { folder: this.#fixed, aside });
    else if (managed === undefined) this.#swap(from, { to: this.#target, aside });
    for (
      const { path } of [from.parent, this.#draft, this.#oldDirectories, this.#fixed ?? this.#target.parent]
    ) {
      await syncDirectory(path);
    }
    if (managed !== undefined) {
      await new ManagedDirectoryTransitions(this.#mounts).release(
        managed,
        join(await Deno.readLink(from.parent.path), from.name),
      );
    }
    await this.discard();
    const kept = await this.#oldDirectories.stat(name);
    const path = `${await Deno.readLink(this.#oldDirectories.path)}/${name}`;
    if (!kept?.isDirectory || !await isEmptyDirectory(path)) return kept && path;
    this.#mounts.calls.removeEmpty(aside);
  }

  /** Deletes the staging directory with the copied files. */
  discard(): Promise<void> {
    return removeAll(`${this.#oldDirectories.path}/${this.#draftName}`);
  }

  [Symbol.dispose](): void {
    this.#held.dispose();
  }

  get #draftName(): string {
    return `draft-${this.#store.idOf(this.destination.path)}`;
  }

  async #openTarget(): Promise<void> {
    const { path } = this.destination;
    const mounts = this.#mounts;
    const managed = this.#managed = (await this.#store.list()).find((each) =>
      each.isTaken && locationOf(each) === path
    );
    if (managed?.successor !== undefined) {
      throw this.#refusal("the agent is still converting it back to a plain directory; try again");
    }
    if (managed !== undefined) mounts.block(managed);
    const [outer, other] = mountsAt(path);
    if (other !== undefined) throw this.#refusal(`a file system is mounted at ${other.path}; unmount it`);
    using root = openRoot("/");
    const parent = this.#held.use(root.openOrCreate(dirname(path)));
    const name = basename(path);
    this.#target = { parent, name };
    if (managed?.isMountPoint) {
      using _lock = await this.#store.lock(managed.id);
      this.#fixed = this.#held.use(mounts.openBelow(managed));
      mounts.thaw(managed, this.#fixed);
      await new WriteBlocks(mounts).liftBelow(managed, this.#fixed);
    } else if (managed === undefined && outer.path === path) {
      this.#fixed = this.#held.use(parent.openOrCreate(name));
    }
  }

  async #openDraft(): Promise<void> {
    const mounts = this.#mounts;
    this.#oldDirectories = this.#held.use(
      await mounts.openOldDirectories(this.#fixed ?? this.#target.parent),
    );
    this.#draft = this.#held.use(
      mounts.calls.openOrCreate({ parent: this.#oldDirectories, name: this.#draftName }),
    );
    if (!await this.#held.use(await Deno.open(this.#draft.path)).tryLock(true)) {
      throw this.#refusal("another command is writing to it; wait until that command has finished");
    }
  }

  /**
   * Bind-mounts the staging directory at a path that only root can change, and returns that path as the
   * destination for the file copy. A workload cannot redirect this path, even if it has the destination's
   * whole file system mounted.
   */
  async #mountDraft(): Promise<string> {
    const { idMaps } = this.destination;
    using files = this.#draft.openOrCreate(FILES);
    if (idMaps !== undefined) await Deno.chown(files.path, idMaps.uid[0].outside, idMaps.gid[0].outside);
    return this.#held.use(await mountAtPrivatePath(files, { idMaps, isReadOnly: false })).path;
  }

  async #missingBytes(signal: AbortSignal): Promise<number> {
    const { remoteBytes } = this.destination;
    const sizeOf = ({ path }: ForeignFile) => volumeSize(`${path}/.`, signal);
    using files = remoteBytes === undefined ? await this.#mounts.openFiles(this.destination) : undefined;
    return Math.max(0, (remoteBytes ?? await sizeOf(files!)) - await sizeOf(this.#draft));
  }

  async #seal(): Promise<void> {
    if (this.#managed === undefined) return;
    this.#held.use(await this.#store.lock(this.#managed.id));
    await this.#mounts.seal(this.#managed);
  }

  /**
   * Returns the file or directory in the staging directory that will replace the destination. Throws unless
   * it has the same type as the destination, file or directory.
   */
  async #checked(): Promise<Entry> {
    const path = join(FILES, this.destination.inner ?? "");
    const name = basename(path);
    const target = this.#target;
    const parent = this.#held.use(this.#draft.open(dirname(path)));
    const info = await parent.stat(name);
    const isDirectory = this.#managed !== undefined ||
      (await target.parent.stat(target.name) ?? info)?.isDirectory;
    if (isDirectory ? info?.isDirectory : info?.isFile) return { parent, name };
    throw this.#refusal(
      `the volume ${this.destination.volume} has no such ${isDirectory ? "directory" : "file"}`,
    );
  }

  /**
   * Moves the entry `to` to `aside`, and `from` into its place. The destination is missing for an instant,
   * but never empty.
   */
  #swap(from: Entry, { to, aside }: { to: Entry; aside: Entry }): void {
    this.#mounts.calls.rename(to, aside, { mayBeMissing: true });
    this.#mounts.calls.rename(from, to, { mayBeMissing: true });
  }

  /**
   * Replaces the contents, owner and mode of the directory `folder` with those of the directory `from`, and
   * then removes `from`. The replaced entries are moved to `aside`.
   */
  async #swapEntries(
    from: Entry,
    { folder, aside }: { folder: ForeignFile; aside: Entry },
  ): Promise<void> {
    const { calls } = this.#mounts;
    using fresh = calls.openOrCreate(from);
    using old = calls.openOrCreate(aside);
    for (const name of new Set([...await readdir(fresh.path), ...await readdir(folder.path)])) {
      const [from, to, aside] = [fresh, folder, old].map((parent) => ({ parent, name }));
      // Never replace an entry such as `lost+found`, which belongs to the destination's file system. If the
      // files copied from the volume include such an entry, set that one aside.
      if (DISK_ENTRIES.includes(name)) calls.rename(from, aside, { mayBeMissing: true });
      else this.#swap(from, { to, aside });
    }
    const { uid, gid, mode } = await Deno.stat(fresh.path);
    await Deno.chown(folder.path, uid, gid);
    await Deno.chmod(folder.path, mode! & 0o7777);
    await syncDirectory(old.path);
    calls.removeEmpty(from);
  }

  #refusal(reason: string): RuntimeError {
    return cannot(`write "${this.destination.path}"`, "precondition", reason);
  }
}
