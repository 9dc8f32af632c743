import { type ForeignFile, openWithoutLinks } from "../files/foreign_trees.ts";
import { reasonOf } from "../lib/errors.ts";
import { exists, isEmptyDirectory, removeAll } from "../lib/files.ts";
import type { Log } from "../lib/log.ts";
import { mountsOfCover } from "./layers.ts";
import { forgetLastPass, lastPassMs, listEdits, summarizeEdits } from "./late_edits.ts";
import type { CoverMounts } from "./mod.ts";
import { shutOutShells } from "./stale_shells.ts";
import { DISK_ENTRIES } from "../volumes/names.ts";

interface Inspecting {
  mounts: CoverMounts;
  /** The original if it is a mount point, and so has no path any more. */
  below?: ForeignFile;
  log: Log;
  signal: AbortSignal;
}

/**
 * Ends the use of a newly covered folder's original: shuts out the shells in it, and lists its late edits. That visits
 * all files, so it follows the live mount, for which other applications may wait. Repeat it until the cover has `lateChanges`.
 */
export async function inspectOriginal(id: string, inspecting: Inspecting): Promise<void> {
  const { mounts: { store, volumes }, below, log, signal } = inspecting;
  const cover = await store.get(id);
  if (!cover?.isTaken || cover.lateChanges !== undefined) return;
  const { volume, original, path } = cover;
  if (below === undefined && (original === undefined || !await exists(original))) {
    if (!cover.isMountPoint) await store.update(cover, { lateChanges: [] });
    return;
  }
  const open = () => below?.open(".") ?? openWithoutLinks(original!);
  const sinceMs = await lastPassMs({ store: volumes, volume }) ?? cover.askedAtMs;
  const search = { sinceMs, skipped: cover.isMountPoint ? DISK_ENTRIES : [], signal };
  const { list, earlier } = store.editLists(id);
  if (!cover.isSearched) {
    using before = open();
    await listEdits(before, { ...search, list: earlier });
    // From now on, ctimes no longer tell the user's changes from ours.
    await store.update(cover, { isSearched: true });
  }
  if (original !== undefined) {
    using _lock = await store.lock(id);
    if (!await exists(original)) return; // it is back at its path
    await shutOutShells(original).catch((error) =>
      log.warn("cannot block access to the old directory that a managed directory has replaced", {
        path,
        reason: reasonOf(error),
      })
    );
  }
  if (mountsOfCover(cover).live === undefined) return;
  using after = open();
  await listEdits(after, { ...search, list, earlier, ignoresRenames: true });
  const { examples, ...counts } = await summarizeEdits(list);
  // An empty directory, such as the one that `checkout` creates, has nothing that the volume could lack.
  const isEdited = examples.length > 0 && !await isEmptyDirectory(after.path);
  await store.update(cover, isEdited ? { lateChanges: examples, lateEdits: counts } : { lateChanges: [] });
  await removeAll(earlier);
  await forgetLastPass({ store: volumes, volume });
}
