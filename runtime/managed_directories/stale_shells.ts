/**
 * Keeps shells from working on stale files after a directory has been replaced with a volume. If the old
 * directory were only renamed, a shell would stay in it unnoticed. So the shell's working directory is
 * deleted, which makes its commands fail until `cd .` enters the path again.
 */

import { basename, dirname, join } from "node:path";
import { openWithoutLinks } from "../files/foreign_trees.ts";
import { FileHelper } from "../volumes/file_helper.ts";
import { EXACT_COPY } from "../volumes/rsync.ts";
import { openedPath } from "../volumes/sandbox.ts";
import { enteredDirectories } from "./programs.ts";
import script from "./renew_directories.pl" with { type: "text" };

/**
 * Cuts off programs, such as shells, whose working directory is inside `tree`. Replaces each such directory
 * and its ancestors with new directories, and moves the files there, which changes their ctime. Only root may
 * have write access to the parent of `tree`. Throws if a directory cannot be replaced.
 */
export async function evictShells(tree: string): Promise<void> {
  using files = openWithoutLinks(tree);
  const paths = new Set(await enteredDirectories(files));
  for (const path of paths) paths.add(dirname(path));
  await renew(tree, [...paths]);
}

/** Moves files back into the directory `tree` if {@linkcode evictShells} crashed while it was moving them. */
export function repairTree(tree: string): Promise<void> {
  return renew(tree, []);
}

async function renew(tree: string, paths: readonly string[]): Promise<void> {
  using opened = openWithoutLinks(dirname(tree));
  if (paths.length === 0 && await opened.stat(`${basename(tree)}.old`) === undefined) return;
  const inside = join(openedPath(opened), basename(tree));
  const list = paths.map((path) => `${join(inside, path)}\0`).sort((a, b) => b.length - a.length);
  const { signal } = new AbortController();
  await using helper = new FileHelper("perl", ["-e", script, inside, ...EXACT_COPY], {
    opened,
    changesImmutable: true,
    signal,
  });
  await helper.feed(new Blob(list).stream());
  await helper.end();
}
