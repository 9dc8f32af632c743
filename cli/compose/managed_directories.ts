/**
 * Finds the managed directories on this machine, which expose the live files of an application. Reading a
 * project must never open a managed directory: it may be huge, every access fails while its volume is
 * unavailable, and a workload controls its files and links.
 */

import { dirname, join, resolve } from "node:path";
import { hasProc } from "../../runtime/lib/processes.ts";
import { managedMounts } from "../../runtime/volumes/mount_table.ts";
import { isLink } from "../../runtime/trees/resolved_paths.ts";
import type { ManagedDirectorySpec } from "./types.ts";

/** Maximum number of symbolic links in a path, as in Linux. */
const MAX_LINKS = 40;

/**
 * Returns the managed directories of all applications on this machine. Needs no privileges, because they are
 * recognized by their mounts.
 */
export function managedDirectories(): ManagedDirectorySpec[] {
  if (!hasProc()) return [];
  return managedMounts().map(({ path, application }) => ({ path, application }));
}

/**
 * Resolves an absolute path step by step until it enters one of the given directories, whose paths must be
 * free of symbolic links. Returns that directory and the unresolved `rest` of the path, or undefined if the
 * path enters none of them. Never looks inside the directory.
 */
export function enteredDirectory<T extends { path: string }>(
  path: string,
  directories: readonly T[],
): (T & { rest: string }) | undefined {
  const names = directories.length === 0 ? [] : path.split("/");
  for (let reached = "/", links = 0; names.length > 0 && links <= MAX_LINKS;) {
    reached = join(reached, names.shift()!);
    const directory = directories.find((each) => each.path === reached);
    if (directory !== undefined) return { ...directory, rest: resolve("/", ...names).slice(1) };
    if (!isLink(reached)) continue;
    const target = Deno.readLinkSync(reached);
    names.unshift(...target.split("/"));
    reached = target.startsWith("/") ? "/" : dirname(reached);
    links++;
  }
  return undefined;
}
