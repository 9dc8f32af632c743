import { Buffer } from "node:buffer";
import { type ForeignFile, openWithoutLinks } from "../files/foreign_trees.ts";
import { reasonOf } from "../lib/errors.ts";
import { exists, isEmptyDirectory } from "../lib/files.ts";
import type { Log } from "../lib/log.ts";
import { mountsOfCover } from "./layers.ts";
import { carryEdits, forgetMoments, listEdits, MAX_LATE_EDITS, momentMs } from "./late_edits.ts";
import type { CoverMounts } from "./mod.ts";
import type { Cover } from "./cover_store.ts";
import { isTorn, shutOutShells } from "./stale_shells.ts";
import { DISK_ENTRIES } from "../volumes/names.ts";

/** Number of files that {@linkcode Cover.lateChanges} names. */
const EXAMPLES = 3;

interface Inspecting {
  mounts: CoverMounts;
  /** The original if it is a mount point, and so has no path any more. */
  below?: ForeignFile;
  log: Log;
  signal: AbortSignal;
}

/**
 * Ends the use of a newly covered folder's original: shuts out the shells in it, and carries its last edits into the volume. That visits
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
  const sinceMs = await momentMs("last-pass-began", { store: volumes, volume }) ?? cover.askedAtMs;
  using before = open();
  const earlier = cover.edits ?? await listEdits(before, { sinceMs, signal });
  // From now on, ctimes no longer tell the user's changes from ours.
  if (cover.edits === undefined) await store.update(cover, { edits: earlier });
  if (original !== undefined) {
    using _lock = await store.lock(id);
    if (!await exists(original)) return; // it is back at its path
    await shutOutShells(original).catch((error) =>
      log.warn("cannot shut programs out of an original folder", { path, reason: reasonOf(error) })
    );
  }
  if (mountsOfCover(cover).live === undefined) return;
  using after = open();
  const later = await listEdits(after, { sinceMs, ignoresRenames: true, signal });
  const edits = [...new Set([...earlier, ...later])].filter((each) =>
    !cover.isMountPoint || !DISK_ENTRIES.includes(each.split("/")[1])
  );
  // An empty folder, as `checkout` takes one, is no request to delete the volume's files.
  const isEdited = edits.length > 0 && !await isEmptyDirectory(after.path);
  const left = isEdited ? await carry(edits, { ...inspecting, cover, original: after }) : [];
  // The last ones are files rather than the folders around them.
  const lateChanges = left.slice(-EXAMPLES).map((each) =>
    Buffer.from(each, "latin1").toString().replace("./", "")
  );
  await store.update(cover, { edits: undefined, lateChanges });
  await forgetMoments({ store: volumes, volume });
}

/** Returns edits that the volume has not got. */
async function carry(
  edits: string[],
  { cover, original, mounts: { volumes }, log, signal }: Inspecting & {
    cover: Cover;
    original: ForeignFile;
  },
): Promise<string[]> {
  const { volume, path, inode } = cover;
  const copiedAtMs = await momentMs("last-pass-ended", { store: volumes, volume });
  if (copiedAtMs === undefined || inode === undefined || edits.length > MAX_LATE_EDITS) return edits;
  // The files that it lacks would count as deleted.
  if (cover.original !== undefined && await isTorn(cover.original)) return edits;
  const target = await Deno.realPath(volumes.dataPath(volume));
  return await carryEdits(edits, { original, target, copiedAtMs, signal }).catch((error) => {
    signal.throwIfAborted();
    log.warn("cannot carry edits into a covered folder", { path, reason: reasonOf(error) });
    return edits;
  });
}
