/** Finds what programs of the machine have written into a folder after it was copied into a volume. */

import type { ForeignFile } from "../files/foreign_trees.ts";
import { ignoreMissing, writeAtomically } from "../lib/files.ts";
import { FileHelper } from "./file_helper.ts";
import type { VolumeStore } from "./mod.ts";
import { openedPath } from "./sandbox.ts";

/** Maximum number of paths that {@linkcode lateChanges} returns. */
export const MAX_LATE_CHANGES = 20;
/** File beside a volume's data. Its time comes from the same coarse clock as those of the original's files. */
const LAST_PASS_FILE = "last-pass";
/** Shell script that prints the first files in the directory $1 whose inodes have changed after the time $2. */
const LIST =
  /* sh */ `find "$1/" ! -type d -newerct "$2" -printf '%P\\0' | head --zero-terminated --lines=${MAX_LATE_CHANGES}`;

/** Records that the last pass into a volume begins now. */
export function noteLastPass(store: VolumeStore, volume: string): Promise<void> {
  return writeAtomically(`${store.path(volume)}/${LAST_PASS_FILE}`, "");
}

/**
 * Returns the relative paths of the first files that have changed in `original` since the last pass into a volume of this node, or else
 * since that volume came here. Visits all files.
 */
export async function lateChanges(
  original: ForeignFile,
  { store, volume, signal }: { store: VolumeStore; volume: string; signal: AbortSignal },
): Promise<string[]> {
  const mark = await Deno.stat(`${store.path(volume)}/${LAST_PASS_FILE}`).catch(ignoreMissing);
  const sinceMs = mark?.mtime?.getTime() ?? (await store.read(volume)).createdAtMs;
  const args = ["-c", LIST, "sh", openedPath(original), `@${sinceMs / 1_000}`];
  await using find = new FileHelper("sh", args, { opened: original, isOpenedReadOnly: true, signal });
  const text = await new Response(find.output).text();
  await find.end();
  return text.split("\0").slice(0, -1).sort();
}
