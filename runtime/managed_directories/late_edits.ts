/**
 * Finds late edits: changes that programs on the host made in a directory after it was last copied, and
 * before the volume was mounted there. Late edits stay in the old directory. They are never copied into the
 * volume, because a service may be writing to the volume by then.
 */

import { createReadStream } from "node:fs";
import { dirname } from "node:path";
import { createInterface } from "node:readline";
import type { ForeignFile } from "../files/foreign_trees.ts";
import { runCommand } from "../lib/command.ts";
import { RuntimeError } from "../lib/errors.ts";
import { ignoreMissing, syncDirectory, syncFile, writeAtomically } from "../lib/files.ts";
import type { VolumeStore } from "../volumes/mod.ts";

/**
 * Number of example paths in the warning about files that were changed after their directory had been copied
 * into a volume.
 */
const EXAMPLES = 3;
/**
 * Maximum length of an example path in the warning about files that were changed after their directory had
 * been copied into a volume, in characters. Longer paths would push the advice out of the warning.
 */
const MAX_EXAMPLE_LENGTH = 80;

/**
 * Shell script that searches the directory $0, merges the results with the file $2, and writes the sorted
 * list to the file $1. $3 is a directory for temporary files, and the other arguments are a find expression.
 * Control characters become "?", so that the list is safe to print.
 */
const SEARCH = /* sh */ `list=$1 earlier=$2 temporary=$3; shift 3; export LC_ALL=C
cd -P "$0" && find . "$@" '(' -type d -printf '%p/\\0' -o -print0 ')' | tr '\\1-\\37\\177\\0' '[?*32]\\n' |
  sort --unique --temporary-directory="$temporary" - "$earlier" >"$list"`;

interface Target {
  store: VolumeStore;
  volume: string;
}

/**
 * Records the current time as the start of the final pass that copies a host directory into a volume. Files
 * that change after this time may be missing from the volume.
 */
export function noteLastPass(target: Target): Promise<void> {
  return writeAtomically(markerOf(target), "");
}

/**
 * Returns when the last copying of a host directory into the volume began on this node, in milliseconds since
 * the epoch. Returns undefined if {@linkcode noteLastPass} has recorded no such time.
 */
export async function lastPassMs(target: Target): Promise<number | undefined> {
  return (await Deno.stat(markerOf(target)).catch(ignoreMissing))?.mtime?.getTime();
}

/**
 * Deletes the recorded time at which a host directory was last copied into the volume. If the volume is later
 * mounted at another directory, that time must not be used to search for changed files there.
 */
export async function forgetLastPass(target: Target): Promise<void> {
  await Deno.remove(markerOf(target)).catch(ignoreMissing);
}

export interface EditSearch {
  sinceMs: number;
  /** Absolute path of the file to which the list of changed paths is written. */
  list: string;
  /**
   * Absolute path of a file that lists the changed paths from an earlier search. Those paths are merged into
   * the new list.
   */
  earlier?: string;
  /**
   * Whether to list only paths with a new modification time, and ignore renames and attribute changes. For
   * the top directory of the search, these are always ignored.
   */
  ignoresRenames?: boolean;
  /** Names of the entries directly in the searched directory that the search skips. */
  skipped: readonly string[];
  signal: AbortSignal;
}

/**
 * Writes a list of the paths that have changed after a time, with lines like `./a/` for a directory and `./a/b` for a file. Visits all
 * files, and follows no link.
 */
export async function listEdits(
  directory: ForeignFile,
  { sinceMs, list, earlier = "/dev/null", ignoresRenames, skipped, signal }: EditSearch,
): Promise<void> {
  const time = `@${sinceMs / 1_000}`;
  const expression = [
    ...skipped.flatMap((name) => ["-path", `./${name}`, "-prune", "-o"]),
    ...["-newerct", time],
    ...["(", "-newermt", time, ...ignoresRenames ? [] : ["-o", "-path", "./*"], ")"],
  ];
  const { code, stderr } = await runCommand({
    program: "sh",
    args: ["-c", SEARCH, directory.path, list, earlier, dirname(list), ...expression],
    timeoutMs: Infinity,
    signal,
  });
  if (code !== 0) throw new RuntimeError("failed", `Cannot search the old directory: ${stderr.trim()}`);
  await syncFile(list);
  await syncDirectory(dirname(list));
}

/** Counts the paths in a list from {@linkcode listEdits}, and picks examples. Files are preferred to directories. */
export async function summarizeEdits(
  list: string,
): Promise<{ files: number; directories: number; examples: string[] }> {
  const files = { count: 0, examples: [] as string[] };
  const directories = { count: 0, examples: [] as string[] };
  for await (const line of createInterface({ input: createReadStream(list) })) {
    const kind = line.endsWith("/") ? directories : files;
    if (++kind.count > EXAMPLES) continue;
    const path = line.slice("./".length) || "./";
    kind.examples.push(path.length > MAX_EXAMPLE_LENGTH ? `…${path.slice(-MAX_EXAMPLE_LENGTH)}` : path);
  }
  const { examples } = files.count > 0 ? files : directories;
  return { files: files.count, directories: directories.count, examples };
}

/**
 * Returns the path of a marker file whose modification time records when the final copy of a host directory
 * into the volume began. A file is used so that this time comes from the same coarse kernel clock as the
 * times of the files that it is compared with.
 */
function markerOf({ store, volume }: Target): string {
  return `${store.path(volume)}/last-pass-began`;
}
