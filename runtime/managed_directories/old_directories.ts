/**
 * Finds and deletes old directories. An old directory is what was at a path before it became a managed
 * directory. The conversion renames it to `.hypercore-originals/ID-TIME/NAME`, where it outlives the managed
 * directory.
 *
 * @module
 */
import { readdir } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { isWithin } from "../lib/paths.ts";
import { openWithoutLinks } from "../trees/foreign_trees.ts";
import { cannot } from "../lib/errors.ts";
import { exists, ignoreMissing, removeAll, syncDirectory } from "../lib/files.ts";
import { mountsAt, readMountTable } from "../volumes/mount_table.ts";
import { isNameWithTime, OLD_DIRECTORIES } from "../volumes/names.ts";
import type { ManagedDirectoryStore } from "./store.ts";
import { ManagedMounts } from "./mod.ts";
import { programsIn } from "./programs.ts";
import { WriteBlocks } from "./write_block.ts";

/**
 * Returns an application's old directories on this machine, which are the directories that its managed
 * directories have replaced. Looks at the current managed directories, and at `convertedPaths`, the paths
 * that were managed directories earlier. Omits an old directory if its conversion is still in progress and
 * could be rolled back.
 */
export async function findOldDirectories(
  application: string,
  { store, convertedPaths }: { store: ManagedDirectoryStore; convertedPaths: readonly string[] },
): Promise<string[]> {
  const managedDirectories = await store.list();
  const own = managedDirectories.filter((managed) => managed.application === application && managed.isTaken);
  const earlier = await Promise.all(convertedPaths.map((path) => search(path, store)));
  const found = new Set([...own.flatMap(({ original }) => original ?? []), ...earlier.flat()]);
  for (const { original = "" } of managedDirectories.filter((managed) => !own.includes(managed))) {
    found.delete(original);
  }
  const existing: string[] = [];
  // Each old directory is kept inside a wrapper directory of its own. Test for the wrapper, because an
  // interrupted deletion can leave only the wrapper behind, and that must be found too.
  for (const path of found) if (await exists(dirname(path))) existing.push(path);
  return existing.sort();
}

/**
 * Deletes an old directory that {@linkcode findOldDirectories} has returned. Throws `precondition` if it is
 * in use, or contains a mount.
 */
export async function deleteOldDirectory(path: string, { dataDir }: { dataDir: string }): Promise<void> {
  const refuse = (reason: string) => cannot(`delete "${path}"`, "precondition", reason);
  const wrapper = dirname(path);
  if (basename(dirname(wrapper)) !== OLD_DIRECTORIES) throw refuse("it is not an old directory");
  const inner = readMountTable().find((mount) => isWithin(mount.path, wrapper));
  if (inner !== undefined) throw refuse(`a file system is mounted at ${inner.path}; unmount it`);
  const programs = await programsIn(wrapper);
  if (programs.length > 0) throw refuse(`it is in use by ${programs.join(", ")}; stop that first`);
  const mounts = new ManagedMounts(dataDir);
  for (const managed of (await mounts.store.list()).filter(({ original }) => original === path)) {
    using _lock = await mounts.store.lock(managed.id);
    await new WriteBlocks(mounts).remove(managed);
  }
  using oldDirectories = openWithoutLinks(dirname(wrapper));
  await removeAll(`${oldDirectories.path}/${basename(wrapper)}`);
  await syncDirectory(oldDirectories.path);
}

/**
 * Finds the directories that were at `path` before it was converted to a managed directory. Searches every
 * place to which a conversion may have moved them.
 */
async function search(path: string, store: ManagedDirectoryStore): Promise<string[]> {
  const parent = dirname(path);
  const name = store.idOf(path).slice(-6);
  const found: string[] = [];
  for (const place of new Set([await Deno.realPath(store.dataDir), mountsAt(parent)[0].path, parent])) {
    const oldDirectories = join(place, OLD_DIRECTORIES);
    const entries = await readdir(oldDirectories).catch(ignoreMissing) ?? [];
    const own = entries.filter((entry) => isNameWithTime(entry, { name, sinceMs: 0 }));
    for (const candidate of own.map((entry) => join(oldDirectories, entry, basename(path)))) {
      if (await exists(candidate)) found.push(candidate);
    }
  }
  return found;
}
