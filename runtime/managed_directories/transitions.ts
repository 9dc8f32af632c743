import { existsSync } from "node:fs";
import { basename, dirname } from "node:path";
import { isWithin } from "../lib/paths.ts";
import { openRoot, openWithoutLinks } from "../trees/foreign_trees.ts";
import { reasonOf } from "../lib/errors.ts";
import { exists, ignoreMissing, syncDirectory } from "../lib/files.ts";
import { mountsAt } from "../volumes/mount_table.ts";
import { nameWithTime } from "../volumes/names.ts";
import { hasDiskAt, mountsOfManagedDirectory } from "./layers.ts";
import { isEmpty, ManagedMounts, refusal } from "./mod.ts";
import { locationOf, type ManagedDirectory, type PostponedEnd, type Remains } from "./store.ts";
import { repairTree } from "./stale_shells.ts";
import { WriteBlocks } from "./write_block.ts";

/**
 * Converts ordinary directories to managed directories and back, with or without a running agent. A
 * directory's new path is stored before the rename, so {@linkcode recover} finds all files after a crash. The
 * caller must hold the managed directory's lock, except for {@linkcode end} and {@linkcode completeEnds}.
 */
export class ManagedDirectoryTransitions {
  readonly #mounts: ManagedMounts;
  readonly #blocks: WriteBlocks;

  constructor(mounts: ManagedMounts) {
    this.#mounts = mounts;
    this.#blocks = new WriteBlocks(mounts);
  }

  /**
   * Converts a host path to a managed directory, on which a volume is later mounted. Renames the existing
   * directory aside, mounts a placeholder at the path, and stores the new state. Every access to the
   * placeholder fails. If the conversion fails, the existing directory is restored, with its write block.
   */
  async take(pending: ManagedDirectory): Promise<ManagedDirectory> {
    const mounts = this.#mounts;
    const { path, inode } = pending;
    const inner = mountsAt(path).at(1);
    if (inner !== undefined) throw refusal(pending, `a file system is mounted at ${inner.path}`);
    const found = await Deno.lstat(path).catch(ignoreMissing);
    if (found?.isDirectory === false) throw refusal(pending, "it is not a directory");
    if ((found === undefined && inode !== undefined) || (pending.isMountPoint && !hasDiskAt(path))) {
      throw refusal(
        pending,
        "it is missing; mount its disk, or give a renamed parent directory its old name back",
      );
    }
    const managed: ManagedDirectory = { ...pending, isMountPoint: hasDiskAt(path), original: undefined };
    using root = openRoot("/");
    using parent = root.openOrCreate(dirname(path));
    const entry = { parent, name: basename(path) };
    try {
      if (found !== undefined && !managed.isMountPoint) {
        using oldDirectories = await mounts.openOldDirectories(parent);
        const name = nameWithTime(managed.id.slice(-6), Date.now());
        // Move the old directory elsewhere, but keep its base name. If a user's shell is still inside it,
        // tools/launcher.sh uses that name to work out the directory's former path.
        managed.original = `${await Deno.realPath(oldDirectories.path)}/${name}/${entry.name}`;
        await mounts.store.put(managed);
        using aside = mounts.calls.openOrCreate({ parent: oldDirectories, name });
        await syncDirectory(oldDirectories.path);
        this.#blocks.whileMovable(path, () => mounts.calls.rename(entry, { ...entry, parent: aside }));
      } else if (managed.isMountPoint) {
        // A disk cannot be renamed aside. It becomes read-only instead, for the shells that are inside.
        managed.isFrozen = mountsAt(path)[0].options[0] === "rw";
        await mounts.store.put(managed);
        this.#blocks.uncover(path);
      }
      using bare = mounts.calls.openOrCreate(entry);
      mounts.block(managed);
      if (managed.isFrozen) mounts.calls.makeReadOnly(bare);
      await syncDirectory(parent.path);
      if (managed.original !== undefined) await syncDirectory(dirname(managed.original));
      const writeBlock = managed.writeBlock ?? (managed.original === undefined ? undefined : {});
      return await mounts.store.put({ ...managed, writeBlock, isTaken: true });
    } catch (error) {
      await this.#untake(managed);
      await this.#blocks.restore(managed).catch(() => {}); // The next attempt repeats this, and reports a failure.
      throw error;
    }
  }

  /**
   * Recovers a managed directory after an interruption, and returns its stored state. An interrupted
   * conversion ({@linkcode take}) is undone. An interrupted conversion back to an ordinary directory
   * ({@linkcode release}) is completed.
   */
  async recover(id: string): Promise<ManagedDirectory | undefined> {
    const { store } = this.#mounts;
    const managed = await store.get(id);
    if (managed !== undefined && !managed.isTaken) await this.#untake(managed);
    if (managed?.successor === undefined) return managed;
    if (!await exists(dirname(locationOf(managed)))) throw refusal(managed, "its disk is not mounted");
    await this.#drop(managed, {
      remains: "nothing",
      vacate: () => this.#vacate(managed, managed.isMountPoint ? undefined : managed.successor),
    });
  }

  /**
   * Converts a managed directory back to an ordinary one, by renaming the complete, synced directory
   * `successor` to its path. If the path is a mount point, the files must already be there.
   */
  async release(managed: ManagedDirectory, successor: string): Promise<void> {
    await this.#mounts.store.put({ ...managed, successor });
    await this.recover(managed.id);
  }

  /**
   * Ends the management of a directory: unmounts its volume from the host path, and deletes the record of
   * root's consent. Does not copy the volume's files to the host path; `PlainCopy` does that. Idempotent, and
   * needs no free space. If a write block is on a disk that is not mounted, {@linkcode completeEnds} does the
   * rest later.
   */
  async end(id: string, remains: Remains): Promise<void> {
    const { store } = this.#mounts;
    using _lock = await store.lock(id);
    const managed = await this.recover(id);
    if (managed === undefined) await store.remove(id);
    else if (!managed.isTaken) await this.withdraw(managed);
    else await this.#drop(managed, { remains, vacate: () => this.#leave(managed, remains) });
  }

  /** Like {@linkcode end}, for a recovered directory whose conversion has not begun. */
  withdraw(managed: ManagedDirectory): Promise<void> {
    return this.#drop(managed, { remains: "original" });
  }

  /** Completes the postponed ends whose disks are mounted again. Returns a message for each failure. */
  async completeEnds(): Promise<string[]> {
    const problems: string[] = [];
    for (const end of await this.#mounts.store.postponedEnds()) {
      await this.#complete(end).catch((error) =>
        problems.push(`Cannot make "${end.managed.path}" writable again: ${reasonOf(error)}`)
      );
    }
    return problems;
  }

  async #complete(end: PostponedEnd): Promise<void> {
    const { store } = this.#mounts;
    const { managed, remains } = end;
    if (this.#blocks.isOutOfReach(exposed(managed))) return;
    using _lock = await store.lock(managed.id);
    if (!await exists(end.file) || !await this.#blocks.remove(exposed(managed))) return;
    // A later conversion of the same path has the same id, and its mounts must stay.
    const isPathFree = !(await store.get(managed.id))?.isTaken;
    if (isPathFree && managed.original !== undefined && await exists(managed.original)) {
      await this.#leave(managed, remains);
    }
    await store.removePostponedEnd(end);
  }

  /** Removes a managed directory's write block, calls `vacate`, and deletes its stored state. */
  async #drop(
    managed: ManagedDirectory,
    { remains, vacate }: { remains: Remains; vacate?: () => Promise<void> },
  ): Promise<void> {
    const { store } = this.#mounts;
    let isLifted = await this.#blocks.remove(managed);
    await vacate?.();
    if (managed.isMountPoint && !isLifted) isLifted = await this.#blocks.remove(exposed(managed));
    if (!isLifted) await store.postponeEnd(managed.id, remains);
    await store.remove(managed.id);
  }

  #leave(managed: ManagedDirectory, remains: Remains): Promise<void> {
    const hasOriginal = remains === "original" && managed.original !== undefined;
    return hasOriginal ? this.#putBack(managed) : this.#vacate(managed);
  }

  async #untake(managed: ManagedDirectory): Promise<void> {
    if (managed.original !== undefined) await this.#putBack(managed);
    else if (mountsOfManagedDirectory(managed).failing !== undefined) {
      await this.#vacate({ ...managed, isMountPoint: hasDiskAt(managed.path) });
    }
  }

  async #putBack(managed: ManagedDirectory): Promise<void> {
    const oldDirectory = managed.original!;
    if (await exists(oldDirectory)) await repairTree(oldDirectory);
    await this.#vacate(managed, oldDirectory);
    await Deno.remove(dirname(oldDirectory)).catch(ignoreMissing);
  }

  /**
   * Removes a managed directory's mounts and the empty directory beneath them, and moves `directory` to that
   * path, if it is given. If `directory` does not exist, an earlier attempt has already moved it.
   */
  async #vacate(managed: ManagedDirectory, directory?: string): Promise<void> {
    const mounts = this.#mounts;
    const { calls } = mounts;
    const { failing } = mountsOfManagedDirectory(managed);
    const path = failing?.path ?? locationOf(managed);
    if (!await exists(dirname(path)) && directory === undefined) return;
    if (directory !== undefined && failing === undefined && !await exists(directory)) return;
    using source = directory === undefined ? undefined : openWithoutLinks(dirname(directory));
    using parent = openWithoutLinks(dirname(path));
    const entry = { parent, name: basename(path) };
    mounts.unblock(managed);
    try {
      using bare = existsSync(path) ? parent.open(entry.name) : undefined;
      if (managed.isMountPoint) return bare && mounts.thaw(managed, bare);
      if (bare !== undefined) calls.setImmutable(bare, false);
      if (source !== undefined) {
        const from = { parent: source, name: basename(directory!) };
        this.#blocks.whileMovable(directory!, () => calls.rename(from, entry));
      } else if (bare !== undefined && isEmpty(bare)) calls.removeEmpty(entry);
    } catch (error) {
      if (failing !== undefined) mounts.block({ ...managed, movedTo: path });
      throw error;
    }
    await syncDirectory(parent.path);
  }
}

/** Returns the state of a managed directory whose mounts are gone, so that the disk below them can be reached. */
function exposed(managed: ManagedDirectory): ManagedDirectory {
  return managed.isMountPoint ? { ...managed, isTaken: false } : managed;
}

/**
 * After a boot, mounts a placeholder on each managed directory on which every access fails, and restores
 * the write blocks of unfinished conversions, or lifts those of ended ones. Needs no agent.
 * Skips directories at or below the paths in `except`. Returns a message for each failure. Idempotent.
 */
export async function blockManagedDirectories(
  dataDir: string,
  { except = [] }: { except?: readonly string[] } = {},
): Promise<string[]> {
  const mounts = new ManagedMounts(dataDir);
  const problems = await new ManagedDirectoryTransitions(mounts).completeEnds();
  for (const stored of await mounts.store.list()) {
    if (except.some((each) => isWithin(locationOf(stored), each))) continue;
    try {
      using lock = await mounts.store.tryLock(stored.id);
      const managed = lock && await new ManagedDirectoryTransitions(mounts).recover(stored.id);
      if (managed?.isTaken) mounts.block(managed);
      else if (managed !== undefined) await new WriteBlocks(mounts).restore(managed);
    } catch (error) {
      problems.push(`Cannot block "${stored.path}": ${reasonOf(error)}`);
    }
  }
  return problems;
}
