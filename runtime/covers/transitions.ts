import { existsSync } from "node:fs";
import { basename, dirname } from "node:path";
import { openRoot, openWithoutLinks } from "../files/foreign_trees.ts";
import { reasonOf } from "../lib/errors.ts";
import { exists, ignoreMissing, syncDirectory } from "../lib/files.ts";
import { mountsAt } from "../volumes/mount_table.ts";
import { isWithin, nameWithTime } from "../volumes/names.ts";
import { hasDiskAt, mountsOfCover } from "./layers.ts";
import { CoverMounts, isBare, refusal } from "./mod.ts";
import { type Cover, locationOf } from "./cover_store.ts";
import { mendTree } from "./stale_shells.ts";

/**
 * What is left at a path when it stops being a managed directory: the old directory, or nothing. A mount
 * point always gets its old content back.
 */
export type Remains = "original" | "nothing";

/**
 * Converts ordinary directories to managed directories and back, with or without a running agent. A
 * directory's new path is stored before the rename, so {@linkcode recover} finds all files after a crash. The
 * caller must hold the managed directory's lock, except for {@linkcode end}.
 */
export class CoverTransitions {
  readonly #mounts: CoverMounts;

  constructor(mounts: CoverMounts) {
    this.#mounts = mounts;
  }

  /**
   * Converts a path to a managed directory: renames the old directory aside, mounts the failing mount at the
   * path, and stores the new state. After a failure, the old directory is restored.
   */
  async take(pending: Cover): Promise<Cover> {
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
    const cover: Cover = { ...pending, isMountPoint: hasDiskAt(path), original: undefined };
    using root = openRoot("/");
    using parent = root.openOrCreate(dirname(path));
    const entry = { parent, name: basename(path) };
    try {
      if (found !== undefined && !cover.isMountPoint) {
        using originals = await mounts.openOriginals(parent);
        const name = nameWithTime(cover.id.slice(-6), Date.now());
        // The old directory keeps its name, by which tools/launcher.sh recognizes the path of a shell that is
        // still inside.
        cover.original = `${await Deno.realPath(originals.path)}/${name}/${entry.name}`;
        await mounts.store.put(cover);
        using aside = mounts.calls.openOrCreate({ parent: originals, name });
        await syncDirectory(originals.path);
        mounts.calls.rename(entry, { ...entry, parent: aside });
      }
      using _bare = mounts.calls.openOrCreate(entry);
      mounts.block(cover);
      await syncDirectory(parent.path);
      if (cover.original !== undefined) await syncDirectory(dirname(cover.original));
      return await mounts.store.put({ ...cover, isTaken: true });
    } catch (error) {
      await this.#untake(cover);
      throw error;
    }
  }

  /**
   * Returns the stored state of a managed directory, after undoing an interrupted {@linkcode take} or
   * completing an interrupted {@linkcode release}.
   */
  async recover(id: string): Promise<Cover | undefined> {
    const { store } = this.#mounts;
    const cover = await store.get(id);
    if (cover !== undefined && !cover.isTaken) await this.#untake(cover);
    if (cover?.successor === undefined) return cover;
    if (!await exists(dirname(locationOf(cover)))) throw refusal(cover, "its disk is not mounted");
    await this.#vacate(cover, cover.isMountPoint ? undefined : cover.successor);
    await store.remove(id);
  }

  /**
   * Converts a managed directory back to an ordinary one, by renaming the complete, synced directory
   * `successor` to its path. If the path is a mount point, the files must already be there.
   */
  async release(cover: Cover, successor: string): Promise<void> {
    await this.#mounts.store.put({ ...cover, successor });
    await this.recover(cover.id);
  }

  /**
   * Removes a managed directory's mounts and root's consent, without copying the current files back;
   * `PlainCopy` does that. Idempotent, and needs no free space.
   */
  async end(id: string, remains: Remains): Promise<void> {
    const { store } = this.#mounts;
    using _lock = await store.lock(id);
    const cover = await this.recover(id);
    if (cover?.isTaken) {
      if (remains === "original" && cover.original !== undefined) await this.#putBack(cover);
      else await this.#vacate(cover);
    }
    await store.remove(id);
  }

  async #untake(cover: Cover): Promise<void> {
    if (cover.original !== undefined) await this.#putBack(cover);
    else if (mountsOfCover(cover).failing !== undefined) {
      await this.#vacate({ ...cover, isMountPoint: hasDiskAt(cover.path) });
    }
  }

  async #putBack(cover: Cover): Promise<void> {
    const original = cover.original!;
    if (await exists(original)) await mendTree(original);
    await this.#vacate(cover, original);
    await Deno.remove(dirname(original)).catch(ignoreMissing);
  }

  /**
   * Replaces a managed directory's mounts and the empty directory beneath them with the given directory, or
   * with nothing. If the given directory is missing, an earlier attempt has already moved it.
   */
  async #vacate(cover: Cover, folder?: string): Promise<void> {
    const mounts = this.#mounts;
    const { calls } = mounts;
    const { failing } = mountsOfCover(cover);
    const path = failing?.path ?? locationOf(cover);
    if (!await exists(dirname(path)) && folder === undefined) return;
    if (folder !== undefined && failing === undefined && !await exists(folder)) return;
    using source = folder === undefined ? undefined : openWithoutLinks(dirname(folder));
    using parent = openWithoutLinks(dirname(path));
    const entry = { parent, name: basename(path) };
    mounts.unblock(cover);
    try {
      using bare = existsSync(path) ? parent.open(entry.name) : undefined;
      if (cover.isMountPoint) return bare && mounts.thaw(cover, bare);
      if (bare !== undefined) calls.setImmutable(bare, false);
      if (source !== undefined) calls.rename({ parent: source, name: basename(folder!) }, entry);
      else if (bare !== undefined && isBare(bare)) calls.removeEmpty(entry);
    } catch (error) {
      if (failing !== undefined) mounts.block({ ...cover, movedTo: path });
      throw error;
    }
    await syncDirectory(parent.path);
  }
}

/**
 * Sets up the failing mounts of all managed directories after a boot, without the agent. Skips directories at
 * or below the paths in `except`. Returns a message for each failure. Idempotent.
 */
export async function blockCovers(
  dataDir: string,
  { except = [] }: { except?: readonly string[] } = {},
): Promise<string[]> {
  const problems: string[] = [];
  const mounts = new CoverMounts(dataDir);
  for (const stored of await mounts.store.list()) {
    if (except.some((each) => isWithin(locationOf(stored), each))) continue;
    try {
      using lock = await mounts.store.tryLock(stored.id);
      const cover = lock && await new CoverTransitions(mounts).recover(stored.id);
      if (cover?.isTaken) mounts.block(cover);
    } catch (error) {
      problems.push(`Cannot block "${stored.path}": ${reasonOf(error)}`);
    }
  }
  return problems;
}
