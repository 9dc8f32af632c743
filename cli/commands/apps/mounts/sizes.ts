import { lstatSync } from "node:fs";

/** Maximum number of files that are counted for one row of a plan. With more, the row shows a lower bound. */
export const MAX_MEASURED_FILES = 20_000;

/** The total size of a set of files. */
export interface Size {
  readonly bytes: number;
  /** Whether `bytes` is only a lower bound, because there were too many files or some were unreadable. */
  readonly isPartial: boolean;
}

/** Returns the size of a file, or of all files in a directory. Does not follow symbolic links. */
export function sizeOf(path: string, maxFiles = MAX_MEASURED_FILES): Size {
  const found = [path];
  let bytes = 0;
  let isPartial = false;
  for (const each of found) {
    try {
      const stat = lstatSync(each, { throwIfNoEntry: false });
      if (stat?.isFile()) bytes += stat.size;
      if (!stat?.isDirectory()) continue;
      for (const { name } of Deno.readDirSync(each)) {
        if (found.length > maxFiles) {
          isPartial = true;
          break;
        }
        found.push(`${each}/${name}`);
      }
    } catch {
      isPartial = true;
    }
  }
  return { bytes, isPartial };
}
