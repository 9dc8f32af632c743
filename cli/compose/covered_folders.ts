/**
 * Finds the folders of this machine that show the live files of an application. Reading a project never opens one: it may be huge, every
 * access fails while its volume is away, and a workload decides what its files and links are.
 */

import { dirname, join, resolve } from "node:path";
import { mountedCovers } from "../../runtime/volumes/mount_table.ts";
import { isLink } from "./local_files.ts";
import type { CoveredFolder } from "./types.ts";

/** Maximum number of symbolic links in a path, as in Linux. */
const MAX_LINKS = 40;

/** Returns the folders of all applications. Any user can tell them by the failing mounts below their volumes. */
export function coveredFolders(): CoveredFolder[] {
  if (Deno.build.os !== "linux") return [];
  return mountedCovers().map(({ path, application }) => ({ path, application }));
}

/**
 * Follows an absolute path until it reaches one of these folders, whose paths are real. Returns that folder and the `rest` of the path,
 * without looking into it; undefined if the path passes through none.
 */
export function enteredFolder<T extends { path: string }>(
  path: string,
  folders: readonly T[],
): (T & { rest: string }) | undefined {
  const names = folders.length === 0 ? [] : path.split("/");
  for (let reached = "/", links = 0; names.length > 0 && links <= MAX_LINKS;) {
    reached = join(reached, names.shift()!);
    const folder = folders.find((each) => each.path === reached);
    if (folder !== undefined) return { ...folder, rest: resolve("/", ...names).slice(1) };
    if (!isLink(reached)) continue;
    const target = Deno.readLinkSync(reached);
    names.unshift(...target.split("/"));
    reached = target.startsWith("/") ? "/" : dirname(reached);
    links++;
  }
  return undefined;
}
