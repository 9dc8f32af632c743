import { type ForeignFile, openWithoutLinks } from "../files/foreign_trees.ts";
import { reasonOf } from "../lib/errors.ts";
import { exists, isEmptyDirectory, removeAll } from "../lib/files.ts";
import type { Log } from "../lib/log.ts";
import { mountsOfManagedDirectory } from "./layers.ts";
import { forgetLastPass, lastPassMs, listEdits, summarizeEdits } from "./late_edits.ts";
import type { ManagedMounts } from "./mod.ts";
import { evictShells } from "./stale_shells.ts";
import { DISK_ENTRIES } from "../volumes/names.ts";

interface Inspecting {
  mounts: ManagedMounts;
  /**
   * Open handle of the old directory that the managed directory has replaced. Set only if the old directory
   * is the mount point of a file system. In that case the managed directory is mounted on top of it, so no
   * path leads to it.
   */
  below?: ForeignFile;
  log: Log;
  signal: AbortSignal;
}

/**
 * Inspects the old directory that a new managed directory has replaced. Lists the files that were changed
 * there after they had been copied into the volume, and cuts off the shells that are still inside.
 *
 * This visits all files and is slow, so it runs only after the volume is mounted, which applications may be
 * waiting for. Call it repeatedly until the field `lateChanges` has been stored.
 */
export async function inspectOldDirectory(id: string, inspecting: Inspecting): Promise<void> {
  const { mounts: { store, volumes }, below, log, signal } = inspecting;
  const managed = await store.get(id);
  if (!managed?.isTaken || managed.lateChanges !== undefined) return;
  const { volume, original, path } = managed;
  if (below === undefined && (original === undefined || !await exists(original))) {
    if (!managed.isMountPoint) await store.update(managed, { lateChanges: [] });
    return;
  }
  const open = () => below?.open(".") ?? openWithoutLinks(original!);
  const sinceMs = await lastPassMs({ store: volumes, volume }) ?? managed.askedAtMs;
  const search = { sinceMs, skipped: managed.isMountPoint ? DISK_ENTRIES : [], signal };
  const { list, earlier } = store.editLists(id);
  if (!managed.isSearched) {
    using before = open();
    await listEdits(before, { ...search, list: earlier });
    // Record that the search for changed files is done, so that it is never repeated. The next step moves the
    // files to new directories, which changes their ctimes, so a later search could not tell the user's
    // changes from ours.
    await store.update(managed, { isSearched: true });
  }
  if (original !== undefined) {
    using _lock = await store.lock(id);
    if (!await exists(original)) return; // The old directory is gone if its conversion to a managed directory was undone, which moves it back to its original path.
    await evictShells(original).catch((error) =>
      log.warn("cannot block access to the old directory that a managed directory has replaced", {
        path,
        reason: reasonOf(error),
      })
    );
  }
  if (mountsOfManagedDirectory(managed).live === undefined) return;
  using after = open();
  await listEdits(after, { ...search, list, earlier, ignoresRenames: true });
  const { examples, ...counts } = await summarizeEdits(list);
  // Report files that were edited after the copy into the volume only if the old directory contains any
  // files. An empty one, such as one that `hypercore checkout` created, has nothing that the volume could
  // lack.
  const isEdited = examples.length > 0 && !await isEmptyDirectory(after.path);
  await store.update(managed, isEdited ? { lateChanges: examples, lateEdits: counts } : { lateChanges: [] });
  await removeAll(earlier);
  await forgetLastPass({ store: volumes, volume });
}
