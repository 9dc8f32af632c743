/**
 * Old directories: what was at a path before it became a managed directory. `CoverTransitions.take` renames it to
 * `.hypercore-originals/ID-TIME/NAME`, where it outlives the managed directory.
 *
 * @module
 */
import { readdir } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { openWithoutLinks } from "../files/foreign_trees.ts";
import { RuntimeError } from "../lib/errors.ts";
import { exists, ignoreMissing, removeAll, syncDirectory } from "../lib/files.ts";
import { mountsAt, readMountTable } from "../volumes/mount_table.ts";
import { isNameWithTime, isWithin, ORIGINALS } from "../volumes/names.ts";
import type { CoverStore } from "./cover_store.ts";
import { programsIn } from "./programs.ts";

/**
 * Returns the old directories of an application on this machine: those of its present managed directories, and those that earlier
 * conversions of the `convertedPaths` have left. Omits any that a conversion in progress may still have to put back.
 */
export async function findOldDirectories(
  application: string,
  { store, convertedPaths }: { store: CoverStore; convertedPaths: readonly string[] },
): Promise<string[]> {
  const covers = await store.list();
  const own = covers.filter((cover) => cover.application === application && cover.isTaken);
  const earlier = await Promise.all(convertedPaths.map((path) => search(path, store)));
  const found = new Set([...own.flatMap(({ original }) => original ?? []), ...earlier.flat()]);
  for (const { original = "" } of covers.filter((cover) => !own.includes(cover))) found.delete(original);
  const existing: string[] = [];
  // An interrupted deletion can leave only the directory around it.
  for (const path of found) if (await exists(dirname(path))) existing.push(path);
  return existing.sort();
}

/** Deletes a result of {@linkcode findOldDirectories}. Throws `precondition` if it is in use, or contains a mount. */
export async function deleteOldDirectory(path: string): Promise<void> {
  const refuse = (reason: string) => new RuntimeError("precondition", `Cannot delete "${path}": ${reason}`);
  const wrapper = dirname(path);
  if (basename(dirname(wrapper)) !== ORIGINALS) throw refuse("it is not an old directory");
  const inner = readMountTable().find((mount) => isWithin(mount.path, wrapper));
  if (inner !== undefined) throw refuse(`a file system is mounted at ${inner.path}; unmount it`);
  const programs = await programsIn(wrapper);
  if (programs.length > 0) throw refuse(`it is in use by ${programs.join(", ")}; stop that first`);
  using originals = openWithoutLinks(dirname(wrapper));
  await removeAll(`${originals.path}/${basename(wrapper)}`);
  await syncDirectory(originals.path);
}

/** Looks for the old directories of a path in each place that `CoverMounts.openOriginals` can choose. */
async function search(path: string, store: CoverStore): Promise<string[]> {
  const parent = dirname(path);
  const name = store.idOf(path).slice(-6);
  const found: string[] = [];
  for (const place of new Set([await Deno.realPath(store.dataDir), mountsAt(parent)[0].path, parent])) {
    const originals = join(place, ORIGINALS);
    const entries = await readdir(originals).catch(ignoreMissing) ?? [];
    const own = entries.filter((entry) => isNameWithTime(entry, { name, sinceMs: 0 }));
    for (const candidate of own.map((entry) => join(originals, entry, basename(path)))) {
      if (await exists(candidate)) found.push(candidate);
    }
  }
  return found;
}
