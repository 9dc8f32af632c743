import { existsSync } from "node:fs";
import { basename, dirname } from "node:path";
import { openRoot, openWithoutLinks } from "../files/foreign_trees.ts";
import { reasonOf } from "../lib/errors.ts";
import { exists, ignoreMissing, syncDirectory } from "../lib/files.ts";
import { mountsAt } from "../volumes/mount_table.ts";
import { isWithin, nameWithTime } from "../volumes/names.ts";
import { hasDiskAt, mountsOfPlace } from "./covers.ts";
import { isBare, PlaceMounts, refusal } from "./mod.ts";
import { locationOf, type Place } from "./place_store.ts";
import { mendTree } from "./stale_shells.ts";

/** What a path has after the end of its place: the original, or nothing. A mount point is never left with nothing. */
export type Remains = "original" | "nothing";

/**
 * Turns plain folders into covered ones and back, with or without an agent. A folder's new path is stored before it is renamed, so after a
 * crash {@linkcode recover} finds all files. Except for {@linkcode end}, the caller holds the lock of the place.
 */
export class PlaceTransitions {
  readonly #mounts: PlaceMounts;

  constructor(mounts: PlaceMounts) {
    this.#mounts = mounts;
  }

  /** Renames the original aside, puts the failing mount at its path, and stores that. After a failure, the original is back. */
  async take(pending: Place): Promise<Place> {
    const mounts = this.#mounts;
    const { path, inode } = pending;
    const inner = mountsAt(path).at(1);
    if (inner !== undefined) throw refusal(pending, `a file system is mounted at ${inner.path}`);
    const found = await Deno.lstat(path).catch(ignoreMissing);
    if (found?.isDirectory === false) throw refusal(pending, "it is not a folder");
    if ((found === undefined && inode !== undefined) || (pending.isMountPoint && !hasDiskAt(path))) {
      throw refusal(pending, "it is missing; mount its disk, or undo the renaming of a folder around it");
    }
    const place: Place = { ...pending, isMountPoint: hasDiskAt(path), original: undefined };
    if (found?.ino !== inode) place.inode = undefined;
    using root = openRoot("/");
    using parent = root.openOrCreate(dirname(path));
    const entry = { parent, name: basename(path) };
    try {
      if (found !== undefined && !place.isMountPoint) {
        using originals = await mounts.openOriginals(parent);
        const name = nameWithTime(place.id.slice(-6), Date.now());
        // It keeps its name, by which tools/launcher.sh recognizes the path of a shell in it.
        place.original = `${await Deno.realPath(originals.path)}/${name}/${entry.name}`;
        await mounts.store.put(place);
        using aside = mounts.calls.openOrCreate({ parent: originals, name });
        await syncDirectory(originals.path);
        mounts.calls.rename(entry, { ...entry, parent: aside });
      }
      using _bare = mounts.calls.openOrCreate(entry);
      mounts.block(place);
      await syncDirectory(parent.path);
      if (place.original !== undefined) await syncDirectory(dirname(place.original));
      return await mounts.store.put({ ...place, isPlaced: true });
    } catch (error) {
      await this.#untake(place);
      throw error;
    }
  }

  /** Returns a stored place, after it has undone an interrupted {@linkcode take} or completed a {@linkcode release}. */
  async recover(id: string): Promise<Place | undefined> {
    const { store } = this.#mounts;
    const place = await store.get(id);
    if (place !== undefined && !place.isPlaced) await this.#untake(place);
    if (place?.successor === undefined) return place;
    if (!await exists(dirname(locationOf(place)))) throw refusal(place, "its disk is not mounted");
    await this.#vacate(place, place.isMountPoint ? undefined : place.successor);
    await store.remove(id);
  }

  /** Ends a place, and renames the complete, synced folder `successor` to its path. A mount point has got those files already. */
  async release(place: Place, successor: string): Promise<void> {
    await this.#mounts.store.put({ ...place, successor });
    await this.recover(place.id);
  }

  /** Removes the mounts and the consent. Can be repeated, and needs no free space. `PlainCopy` leaves the live files instead. */
  async end(id: string, remains: Remains): Promise<void> {
    const { store } = this.#mounts;
    using _lock = await store.lock(id);
    const place = await this.recover(id);
    if (place?.isPlaced) {
      if (remains === "original" && place.original !== undefined) await this.#putBack(place);
      else await this.#vacate(place);
    }
    await store.remove(id);
  }

  async #untake(place: Place): Promise<void> {
    if (place.original !== undefined) await this.#putBack(place);
    else if (mountsOfPlace(place).failing !== undefined) {
      await this.#vacate({ ...place, isMountPoint: hasDiskAt(place.path) });
    }
  }

  async #putBack(place: Place): Promise<void> {
    const original = place.original!;
    if (await exists(original)) await mendTree(original);
    await this.#vacate(place, original);
    await Deno.remove(dirname(original)).catch(ignoreMissing);
  }

  /** Replaces the mounts and the bare folder by a folder, or by nothing. A `folder` that is missing has got there already. */
  async #vacate(place: Place, folder?: string): Promise<void> {
    const mounts = this.#mounts;
    const { calls } = mounts;
    const { failing } = mountsOfPlace(place);
    const path = failing?.path ?? locationOf(place);
    if (!await exists(dirname(path)) && folder === undefined) return;
    if (folder !== undefined && failing === undefined && !await exists(folder)) return;
    using source = folder === undefined ? undefined : openWithoutLinks(dirname(folder));
    using parent = openWithoutLinks(dirname(path));
    const entry = { parent, name: basename(path) };
    mounts.unblock(place);
    try {
      using bare = existsSync(path) ? parent.open(entry.name) : undefined;
      if (place.isMountPoint) return bare && mounts.thaw(place, bare);
      if (bare !== undefined) calls.setImmutable(bare, false);
      if (source !== undefined) calls.rename({ parent: source, name: basename(folder!) }, entry);
      else if (bare !== undefined && isBare(bare)) calls.removeEmpty(entry);
    } catch (error) {
      if (failing !== undefined) mounts.block({ ...place, movedTo: path });
      throw error;
    }
    await syncDirectory(parent.path);
  }
}

/**
 * Sets up the failing mounts of a node after a boot, without its agent, `except` at or below some paths. Returns a sentence for each that it
 * cannot. Can be repeated.
 */
export async function blockPlaces(
  dataDir: string,
  { except = [] }: { except?: readonly string[] } = {},
): Promise<string[]> {
  const problems: string[] = [];
  const mounts = new PlaceMounts(dataDir);
  for (const stored of await mounts.store.list()) {
    if (except.some((each) => isWithin(locationOf(stored), each))) continue;
    try {
      using lock = await mounts.store.tryLock(stored.id);
      const place = lock && await new PlaceTransitions(mounts).recover(stored.id);
      if (place?.isPlaced) mounts.block(place);
    } catch (error) {
      problems.push(`Cannot block "${stored.path}": ${reasonOf(error)}`);
    }
  }
  return problems;
}
