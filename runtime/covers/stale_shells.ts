/**
 * A shell stays in its directory when that is set aside, and would go on with stale files. In a deleted directory its commands fail
 * instead, until `cd .` enters the path anew.
 */

import { basename, dirname, join } from "node:path";
import { openWithoutLinks } from "../files/foreign_trees.ts";
import { FileHelper } from "../volumes/file_helper.ts";
import { EXACT_COPY } from "../volumes/rsync.ts";
import { openedPath } from "../volumes/sandbox.ts";
import { enteredDirectories } from "./programs.ts";
import script from "./renew_directories.pl" with { type: "text" };

/**
 * Deletes the directories of a tree in which programs work, and those around them. The tree keeps all its files in new directories, which
 * changes their ctime. Only root may be able to write the folder around `tree`. Throws if a directory stays.
 */
export async function shutOutShells(tree: string): Promise<void> {
  using files = openWithoutLinks(tree);
  const paths = new Set(await enteredDirectories(files));
  for (const path of paths) paths.add(dirname(path));
  await renew(tree, [...paths]);
}

/** Gives a tree the files back that {@linkcode shutOutShells} was moving at a crash. */
export function mendTree(tree: string): Promise<void> {
  return renew(tree, []);
}

async function renew(tree: string, paths: readonly string[]): Promise<void> {
  using opened = openWithoutLinks(dirname(tree));
  if (paths.length === 0 && await opened.stat(`${basename(tree)}.old`) === undefined) return;
  const inside = join(openedPath(opened), basename(tree));
  const list = paths.map((path) => `${join(inside, path)}\0`).sort((a, b) => b.length - a.length);
  const { signal } = new AbortController();
  await using helper = new FileHelper("perl", ["-e", script, inside, ...EXACT_COPY], { opened, signal });
  await helper.feed(new Blob(list).stream());
  await helper.end();
}
