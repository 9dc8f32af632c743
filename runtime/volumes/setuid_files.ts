/**
 * Keeps setuid files and devices out of the volumes that are mounted at a path of some machine. They have no effect at that path, but
 * would in a copy that root makes of it. See docs/trust.md.
 */

import { existsSync } from "node:fs";
import { dirname } from "node:path";
import type { RuntimeError } from "../lib/errors.ts";
import { FileHelper } from "./file_helper.ts";
import { type FilterObstacle, mountRefusal } from "./node_paths.ts";

/** A shell command for the working directory. The device 0:0 stays: it cannot be opened, and marks a deleted file in an overlay. */
const DISARM = /* sh */ String
  .raw`find . -ignore_readdir_race -type f -perm /6000 -exec chmod ug-s {} + -o \
  -type b,c -exec sh -ec 'for p; do [ "$(stat -c %t:%T "$p")" = 0:0 ] || rm -f "$p"; done' sh {} +`;

/** Reports whether the volume with this data directory has the mark `in-place`. */
export function isInPlace(dataPath: string): boolean {
  return existsSync(`${dirname(dataPath)}/in-place`);
}

/** Deletes the devices below a directory of the agent, and clears the setuid and setgid bits of its files. Visits all of them. */
export async function disarm(dir: string, signal = new AbortController().signal): Promise<void> {
  await using shell = new FileHelper("sh", ["-ec", `cd "$0"\n${DISARM}`, dir], { writable: [dir], signal });
  await shell.end();
}

/** Returns the error for a container that no filter can keep from creating setuid files in such a volume. */
export function inPlaceRefusal(volume: string, obstacle: FilterObstacle): RuntimeError {
  return mountRefusal(
    volume,
    `it has a folder in place, where the workload could leave setuid files with ${obstacle}; do without that, or deploy with --no-in-place`,
  );
}
