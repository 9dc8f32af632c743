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

/** What a path has after the end of its cover: the original, or nothing. A mount point is never left with nothing. */
export type Remains = "original" | "nothing";

/**
 * Turns plain folders into covered ones and back, with or without an agent. A folder's new path is stored before it is renamed, so after a
 * crash {@linkcode recover} finds all files. Except for {@linkcode end}, the caller holds the lock of the cover.
 */
export class CoverTransitions {
  readonly #mounts: CoverMounts;

  constructor(mounts: CoverMounts) {
    this.#mounts = mounts;
  }

  /** Renames the original aside, puts the failing mount at its path, and stores that. After a failure, the original is back. */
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
        // It keeps its name, by which tools/launcher.sh recognizes the path of a shell in it.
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

  /** Returns a stored cover, after it has undone an interrupted {@linkcode take} or completed a {@linkcode release}. */
  async recover(id: string): Promise<Cover | undefined> {
    const { store } = this.#mounts;
    const cover = await store.get(id);
    if (cover !== undefined && !cover.isTaken) await this.#untake(cover);
    if (cover?.successor === undefined) return cover;
    if (!await exists(dirname(locationOf(cover)))) throw refusal(cover, "its disk is not mounted");
    await this.#vacate(cover, cover.isMountPoint ? undefined : cover.successor);
    await store.remove(id);
  }

  /** Ends a cover, and renames the complete, synced folder `successor` to its path. A mount point has got those files already. */
  async release(cover: Cover, successor: string): Promise<void> {
    await this.#mounts.store.put({ ...cover, successor });
    await this.recover(cover.id);
  }

  /** Removes the mounts and the consent. Can be repeated, and needs no free space. `PlainCopy` leaves the live files instead. */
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

  /** Replaces the mounts and the bare folder by a folder, or by nothing. A `folder` that is missing has got there already. */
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
 * Sets up the failing mounts of a node after a boot, without its agent, `except` at or below some paths. Returns a sentence for each that it
 * cannot. Can be repeated.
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
