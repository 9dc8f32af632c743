import { readdir } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { diskLevelOf, formatSize } from "../disk_level.ts";
import { type ForeignFile, openRoot } from "../files/foreign_trees.ts";
import { RuntimeError } from "../lib/errors.ts";
import { exists, isEmptyDirectory, removeAll, syncDirectory } from "../lib/files.ts";
import { type IdMaps, privateView } from "../userns/private_view.ts";
import { unpackFiles, volumeSize } from "../volumes/file_tools.ts";
import { LiveCopy } from "../volumes/live_copy.ts";
import { mountsAt } from "../volumes/mount_table.ts";
import { DISK_ENTRIES, nameWithTime } from "../volumes/names.ts";
import { disarm } from "../volumes/setuid_files.ts";
import { UnsyncedChanges } from "../volumes/sync_changes.ts";
import { CoverMounts } from "./mod.ts";
import type { Entry } from "./cover_calls.ts";
import { type Cover, type CoverStore, locationOf, type VolumeAtPath } from "./cover_store.ts";
import { CoverTransitions } from "./transitions.ts";

/** Name of the copy within a draft, which only root can enter. */
const FILES = "files";
/** Space that the copies leave to whatever still runs on their disk, as a share of their size. */
const MARGIN = 0.1;

/** A path of this machine that gets the files of a volume. */
export interface Destination extends VolumeAtPath {
  /** Relative path of the file or folder in the volume; empty or absent for all of it. */
  inner?: string;
  /** Whether no user of the machine can reach it, so that setuid files and devices may stay. */
  isPrivate?: boolean;
  /** Set if its files need the ids of a user namespace. */
  idMaps?: IdMaps;
  /** The most that it takes, if the volume is on another node. */
  remoteBytes?: number;
}

/**
 * Writes the files of a volume to a plain folder or file. They gather in a draft on its file system, by the steps of `LiveCopy` or by
 * {@linkcode receive}, until {@linkcode install}. A later instance continues the draft of one that was killed. No method follows a link.
 */
export class PlainCopy implements Disposable {
  readonly #held = new DisposableStack();
  readonly #store: CoverStore;
  readonly #mounts: CoverMounts;
  #cover: Cover | undefined;
  #target!: Entry;
  /** The folder at the path if its entries are replaced, because it cannot be renamed. */
  #fixed: ForeignFile | undefined;
  /** The folder with the draft, and with what that replaces. */
  #originals!: ForeignFile;
  #draft!: ForeignFile;
  #live: { files: ForeignFile; copy: LiveCopy } | undefined;

  private constructor(readonly destination: Destination, store: CoverStore) {
    this.#store = store;
    this.#mounts = new CoverMounts(store.dataDir);
  }

  /** Creates the folders around the path. Throws `precondition` if it cannot be replaced. */
  static async open(destination: Destination, store: CoverStore): Promise<PlainCopy> {
    using opening = new DisposableStack();
    const copy = opening.use(new PlainCopy(destination, store));
    await copy.#openTarget();
    await copy.#openDraft();
    opening.move();
    return copy;
  }

  /** Throws `exhausted` unless the disks have room for all these copies. Before that, it calls `reclaim` with the bytes that one needs. */
  static async requireRoom(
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
      throw new RuntimeError(
        "exhausted",
        `Cannot write "${copy.destination.path}": ${reason}; free some space`,
      );
    }
  }

  /** Whether the path was a covered folder when this was opened. */
  get isCovered(): boolean {
    return this.#cover !== undefined;
  }

  /** Reports whether an earlier instance has left files that it has not installed, or the path is still covered, missing or empty. */
  async isPending(): Promise<boolean> {
    if (this.#cover !== undefined || await this.#draft.stat(FILES) !== undefined) return true;
    return !await exists(this.destination.path) || await isEmptyDirectory(this.destination.path);
  }

  async begin(signal: AbortSignal): Promise<void> {
    const files = this.#held.use(await this.#mounts.openFiles(this.destination));
    const isDisarmed = !this.destination.isPrivate;
    const options = { target: await this.#mountDraft(), isDisarmed };
    this.#live = { files, copy: this.#held.use(new LiveCopy(files, options)) };
    await this.#live.copy.begin(signal);
    await this.#checked();
  }

  catchUp(signal: AbortSignal): Promise<void> {
    return this.#live!.copy.catchUp(signal);
  }

  /** Completes the draft once the workloads have stopped. A covered path fails from now on; throws like `CoverMounts.seal`. */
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

  /** Fills the draft with a tar archive of the volume, instead of the three steps above. */
  async receive(archive: AsyncIterable<Uint8Array>, signal: AbortSignal): Promise<void> {
    await this.#seal();
    const files = await this.#mountDraft();
    const unsynced = new UnsyncedChanges(files);
    for (const name of await readdir(files)) await removeAll(`${files}/${name}`);
    const { isPrivate } = this.destination;
    await unpackFiles(files, archive, signal, isPrivate ? [] : ["--xattrs-exclude=security.capability"]);
    if (!isPrivate) await disarm(files, signal);
    await unsynced.sync(signal);
    await this.#checked();
  }

  /** Puts the draft at the path, and ends a cover there. Returns where the replaced files are; undefined if there were none. */
  async install(): Promise<string | undefined> {
    const from = await this.#checked();
    const cover = this.#cover;
    const name = nameWithTime(`${crypto.randomUUID().slice(0, 6)}-${this.#target.name}`, Date.now());
    const aside = { parent: this.#originals, name };
    if (this.#fixed !== undefined) await this.#swapEntries(from, { folder: this.#fixed, aside });
    else if (cover === undefined) this.#swap(from, { to: this.#target, aside });
    for (const { path } of [from.parent, this.#draft, this.#originals, this.#fixed ?? this.#target.parent]) {
      await syncDirectory(path);
    }
    if (cover !== undefined) {
      await new CoverTransitions(this.#mounts).release(
        cover,
        join(await Deno.readLink(from.parent.path), from.name),
      );
    }
    await this.discard();
    const kept = await this.#originals.stat(name);
    const path = `${await Deno.readLink(this.#originals.path)}/${name}`;
    if (!kept?.isDirectory || !await isEmptyDirectory(path)) return kept && path;
    this.#mounts.calls.removeEmpty(aside);
  }

  /** Deletes the draft. */
  discard(): Promise<void> {
    return removeAll(`${this.#originals.path}/${this.#draftName}`);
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
    const cover = this.#cover = (await this.#store.list()).find((each) =>
      each.isTaken && locationOf(each) === path
    );
    if (cover?.successor !== undefined) {
      throw this.#refusal("the agent is still converting it back to a plain directory; try again");
    }
    if (cover !== undefined) mounts.block(cover);
    const [outer, other] = mountsAt(path);
    if (other !== undefined) throw this.#refusal(`a file system is mounted at ${other.path}; unmount it`);
    using root = openRoot("/");
    const parent = this.#held.use(root.openOrCreate(dirname(path)));
    const name = basename(path);
    this.#target = { parent, name };
    if (cover?.isMountPoint) {
      using _lock = await this.#store.lock(cover.id);
      this.#fixed = this.#held.use(mounts.openBelow(cover));
      mounts.thaw(cover, this.#fixed);
    } else if (cover === undefined && outer.path === path) {
      this.#fixed = this.#held.use(parent.openOrCreate(name));
    }
  }

  async #openDraft(): Promise<void> {
    const mounts = this.#mounts;
    this.#originals = this.#held.use(await mounts.openOriginals(this.#fixed ?? this.#target.parent));
    this.#draft = this.#held.use(
      mounts.calls.openOrCreate({ parent: this.#originals, name: this.#draftName }),
    );
    if (!await this.#held.use(await Deno.open(this.#draft.path)).tryLock(true)) {
      throw this.#refusal("another command is writing to it; wait until that command has finished");
    }
  }

  /** Returns the path at which programs write the files. A workload that mounts the top of the file system cannot redirect it. */
  async #mountDraft(): Promise<string> {
    const { idMaps } = this.destination;
    using files = this.#draft.openOrCreate(FILES);
    if (idMaps !== undefined) await Deno.chown(files.path, idMaps.uid[0].outside, idMaps.gid[0].outside);
    return this.#held.use(await privateView(files, { idMaps, isReadOnly: false })).path;
  }

  async #missingBytes(signal: AbortSignal): Promise<number> {
    const { remoteBytes } = this.destination;
    const sizeOf = ({ path }: ForeignFile) => volumeSize(`${path}/.`, signal);
    using files = remoteBytes === undefined ? await this.#mounts.openFiles(this.destination) : undefined;
    return Math.max(0, (remoteBytes ?? await sizeOf(files!)) - await sizeOf(this.#draft));
  }

  async #seal(): Promise<void> {
    if (this.#cover === undefined) return;
    this.#held.use(await this.#store.lock(this.#cover.id));
    await this.#mounts.seal(this.#cover);
  }

  /** Returns the entry of the draft that will take the path. Throws unless it is a file or a folder, as the path is. */
  async #checked(): Promise<Entry> {
    const path = join(FILES, this.destination.inner ?? "");
    const name = basename(path);
    const target = this.#target;
    const parent = this.#held.use(this.#draft.open(dirname(path)));
    const info = await parent.stat(name);
    const isFolder = this.#cover !== undefined ||
      (await target.parent.stat(target.name) ?? info)?.isDirectory;
    if (isFolder ? info?.isDirectory : info?.isFile) return { parent, name };
    throw this.#refusal(
      `the volume ${this.destination.volume} has no such ${isFolder ? "directory" : "file"}`,
    );
  }

  /** Replaces an entry. It is missing for an instant, but never empty. */
  #swap(from: Entry, { to, aside }: { to: Entry; aside: Entry }): void {
    this.#mounts.calls.rename(to, aside, { mayBeMissing: true });
    this.#mounts.calls.rename(from, to, { mayBeMissing: true });
  }

  /** Gives a folder the entries, owner and mode of `from`, and removes that. */
  async #swapEntries(
    from: Entry,
    { folder, aside }: { folder: ForeignFile; aside: Entry },
  ): Promise<void> {
    const { calls } = this.#mounts;
    using fresh = calls.openOrCreate(from);
    using old = calls.openOrCreate(aside);
    for (const name of new Set([...await readdir(fresh.path), ...await readdir(folder.path)])) {
      const [from, to, aside] = [fresh, folder, old].map((parent) => ({ parent, name }));
      // What the volume has under such a name is kept with the replaced files.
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
    return new RuntimeError("precondition", `Cannot write "${this.destination.path}": ${reason}`);
  }
}
