/** Notices edits of mounted paths by polling their metadata, which costs less than reading the files. */

import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";

/** Number of entries after which a listing stops. A path with that many is too large for a stored copy. */
const MAX_ENTRIES = 1_100;
/** Average number of entries that are examined per tick. Larger trees are examined less often. */
const ENTRIES_PER_TICK = 100;
/** Number of ticks after which files that keep changing are stored anyway, or a failed attempt is repeated. */
export const PATIENCE_TICKS = 15;

/** Number of times that files are read before they are accepted although they keep changing. */
export const MAX_READS = 10;

/** Decides when the paths of one application are examined, and when their files must be read. */
export class EditWatch {
  /** The state at the latest look, and the state whose files are known to be stored. */
  #seen = "";
  #stored = "";
  /** Whether the latest two looks have found the same state. */
  #isSettled = false;
  /** Ticks until the next look, and ticks since a change was noticed that has not been read yet. */
  #pauseTicks = 0;
  #pendingTicks = 0;
  /** The usual pause between two looks. */
  #idleTicks = 0;

  /** Lets one tick pass, and returns whether it is time for a look. */
  tick(): boolean {
    if (this.#seen !== this.#stored) this.#pendingTicks++;
    return --this.#pauseTicks < 0;
  }

  /**
   * Takes the result of a look, and returns whether the files must be read now. Waits for two equal states,
   * so that a half-written file is not stored. Call {@linkcode stored} after success.
   */
  isDue(state: string, entryCount: number): boolean {
    this.#isSettled = state === this.#seen;
    this.#seen = state;
    this.#pauseTicks = this.#idleTicks = Math.floor(entryCount / ENTRIES_PER_TICK);
    if (state === this.#stored) return false;
    const isDue = this.#isSettled || this.#pendingTicks >= PATIENCE_TICKS;
    this.#pauseTicks = isDue ? PATIENCE_TICKS : 0;
    if (isDue) this.#pendingTicks = 0;
    return isDue;
  }

  stored(): void {
    // An edit within the resolution of file times is invisible, so only a settled state can be trusted.
    if (this.#isSettled) this.#stored = this.#seen;
    this.#pauseTicks = this.#idleTicks;
  }
}

/**
 * Returns the result of `read` once a path has not changed from before the read until after a pause, so that
 * a half-written file is not taken for the edit. Returns the last result if the path keeps changing.
 */
export async function readSettled<T>(
  path: string,
  { read, pause }: { read: (path: string) => Promise<T>; pause: () => Promise<void> },
): Promise<T> {
  for (let reads = 1;; reads++) {
    const before = await metadataAt(path);
    const result = await read(path);
    await pause();
    if (reads === MAX_READS || isDeepStrictEqual(await metadataAt(path), before)) return result;
  }
}

/**
 * Returns a line for a path and for each entry below it, which changes with any edit. Follows no link, and
 * does not block the thread on a file system that hangs.
 */
export async function metadataAt(top: string): Promise<string[]> {
  const paths = [top];
  const lines: string[] = [];
  for (const path of paths) {
    try {
      const { ino, size, mode, uid, gid, mtime, ctime, isDirectory } = await Deno.lstat(path);
      lines.push(JSON.stringify([path, ino, size, mode, uid, gid, mtime, ctime]));
      for await (const { name } of isDirectory ? Deno.readDir(path) : []) {
        if (paths.length >= MAX_ENTRIES) break;
        paths.push(join(path, name));
      }
    } catch {
      lines.push(path); // The entry is missing or unreadable, which is a state like any other.
    }
  }
  return lines;
}
