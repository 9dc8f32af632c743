/** Finds what programs of the machine have written into a folder after it was copied into a volume. */

import type { ForeignFile } from "../files/foreign_trees.ts";
import { runCommand } from "../lib/command.ts";
import { ignoreMissing, writeAtomically } from "../lib/files.ts";
import type { VolumeStore } from "./mod.ts";

/** File beside a volume's data. Its time comes from the same coarse clock as those of the original's files. */
const LAST_PASS_FILE = "last-pass";
/** Shell script that prints the first files in the directory $1 whose inodes have changed after the time $2. */
const LIST =
  /* sh */ `find "$1/." ! -type d -newerct "$2" -printf '%P\\0' 2>/dev/null | head --zero-terminated --lines=3`;

/** Records that the last pass into a volume begins now. */
export function noteLastPass(store: VolumeStore, volume: string): Promise<void> {
  return writeAtomically(`${store.path(volume)}/${LAST_PASS_FILE}`, "");
}

/** Returns the time of {@linkcode noteLastPass} on this node, milliseconds since the epoch; undefined if there was none. */
export async function lastPassMs(store: VolumeStore, volume: string): Promise<number | undefined> {
  return (await Deno.stat(`${store.path(volume)}/${LAST_PASS_FILE}`).catch(ignoreMissing))?.mtime?.getTime();
}

/** Returns the relative paths of up to three files that have changed after a time. Visits all files, and follows no link. */
export async function lateChanges(
  folder: ForeignFile,
  { sinceMs, signal }: { sinceMs: number; signal?: AbortSignal },
): Promise<string[]> {
  const args = ["-c", LIST, "sh", folder.path, `@${sinceMs / 1_000}`];
  const { stdout } = await runCommand({ program: "sh", args, timeoutMs: Infinity, signal });
  return stdout.split("\0").slice(0, -1).sort();
}
