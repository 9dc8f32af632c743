/** Brings into a volume what programs of the machine have changed in a folder between its last copy and its live mount. */

import { Buffer } from "node:buffer";
import type { ForeignFile } from "../files/foreign_trees.ts";
import { runCommand } from "../lib/command.ts";
import { RuntimeError } from "../lib/errors.ts";
import { ignoreMissing, syncFileSystem, writeAtomically } from "../lib/files.ts";
import { FileHelper } from "../volumes/file_helper.ts";
import type { VolumeStore } from "../volumes/mod.ts";
import { EXACT_COPY } from "../volumes/rsync.ts";
import { openedPath } from "../volumes/sandbox.ts";
import script from "./carry_edits.pl" with { type: "text" };

/** Maximum number of edited paths that are carried over. With more, they stay in the original, and the user is told. */
export const MAX_LATE_EDITS = 10_000;
/** Shell script that prints the first paths in the directory $0 for which its arguments hold as an expression of find. */
const LIST = /* sh */ `cd -P "$0" && find . "$@" -print0 | head --zero-terminated --lines=${
  MAX_LATE_EDITS + 1
}`;

/** Files beside a volume's data. Their times come from the same coarse clock as those of other files. */
const MOMENTS = ["last-pass-began", "last-pass-ended"] as const;
type Moment = typeof MOMENTS[number];

/** Records that a moment of the copy into a volume is now. */
export function noteMoment(
  moment: Moment,
  { store, volume }: { store: VolumeStore; volume: string },
): Promise<void> {
  return writeAtomically(`${store.path(volume)}/${moment}`, "");
}

/** Returns the time of {@linkcode noteMoment} on this node, milliseconds since the epoch; undefined if there was none. */
export async function momentMs(
  moment: Moment,
  { store, volume }: { store: VolumeStore; volume: string },
): Promise<number | undefined> {
  return (await Deno.stat(`${store.path(volume)}/${moment}`).catch(ignoreMissing))?.mtime?.getTime();
}

/** Keeps any other folder from being taken for the one that was copied. */
export async function forgetMoments(
  { store, volume }: { store: VolumeStore; volume: string },
): Promise<void> {
  for (const moment of MOMENTS) await Deno.remove(`${store.path(volume)}/${moment}`).catch(ignoreMissing);
}

/**
 * Returns the paths that have changed after a time, as Latin-1 strings like `./a`. With `ignoresRenames`, and for the folder itself, only
 * new content counts. Visits all files, and follows no link.
 */
export async function listEdits(
  folder: ForeignFile,
  { sinceMs, ignoresRenames, signal }: { sinceMs: number; ignoresRenames?: boolean; signal: AbortSignal },
): Promise<string[]> {
  const time = `@${sinceMs / 1_000}`;
  const tests = [
    "-newerct",
    time,
    "(",
    "-newermt",
    time,
    ...ignoresRenames ? [] : ["-o", "-path", "./*"],
    ")",
  ];
  const chunks: Uint8Array[] = [];
  const { code, stderr } = await runCommand({
    program: "sh",
    args: ["-c", LIST, folder.path, ...tests],
    onStdout: (chunk) => void chunks.push(chunk),
    timeoutMs: Infinity,
    signal,
  });
  if (code !== 0) throw new RuntimeError("failed", `Cannot search the original folder: ${stderr.trim()}`);
  return pathsIn(Buffer.concat(chunks));
}

/**
 * Repeats the edits from {@linkcode listEdits} in a volume's directory, durably. If some collide with what was written there after
 * `copiedAtMs`, it returns those and changes nothing: two versions are never mixed.
 */
export async function carryEdits(
  edits: readonly string[],
  { original, target, copiedAtMs, signal }: {
    original: ForeignFile;
    target: string;
    copiedAtMs: number;
    signal: AbortSignal;
  },
): Promise<string[]> {
  // The times of files have fractions of a millisecond.
  const args = ["-e", script, openedPath(original), target, `@${(copiedAtMs + 1) / 1_000}`, ...EXACT_COPY];
  await using helper = new FileHelper("perl", args, { opened: original, writable: [target], signal });
  const input = ReadableStream.from([Buffer.from(`${edits.join("\0")}\0`, "latin1")]);
  const [output] = await Promise.all([new Response(helper.output).bytes(), helper.feed(input)]);
  await helper.end();
  await syncFileSystem(target, signal);
  return pathsIn(Buffer.from(output));
}

function pathsIn(list: Buffer): string[] {
  return list.toString("latin1").split("\0").slice(0, -1);
}
