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
   * The opened old directory, if it is a mount point. The managed directory hides that mount, so it can no
   * longer be reached by a path.
   */
  below?: ForeignFile;
  log: Log;
  signal: AbortSignal;
}

/**
 * Inspects the old directory of a new managed directory: lists the late edits, and blocks access for shells
 * that are still inside. This visits all files, so it runs after the live mount is set up, which other
 * applications may be waiting for. Call it repeatedly until `lateChanges` is stored.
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
    // Never repeat this search. The next step changes ctimes, which then no longer distinguish the user's
    // changes from ours.
    await store.update(managed, { isSearched: true });
  }
  if (original !== undefined) {
    using _lock = await store.lock(id);
    if (!await exists(original)) return; // the old directory was moved back to its path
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
  // An empty old directory, such as one that `checkout` created, contains nothing that the volume could lack.
  const isEdited = examples.length > 0 && !await isEmptyDirectory(after.path);
  await store.update(managed, isEdited ? { lateChanges: examples, lateEdits: counts } : { lateChanges: [] });
  await removeAll(earlier);
  await forgetLastPass({ store: volumes, volume });
}
