/**
 * Keeps shells from working on stale files after a directory has been replaced with a volume. If the old
 * directory were only renamed, a shell would stay in it unnoticed. So the shell's working directory is
 * deleted, which makes its commands fail until `cd .` enters the path again.
 */

import { basename, dirname, join } from "node:path";
import { text } from "node:stream/consumers";
import { openWithoutLinks } from "../trees/foreign_trees.ts";
import { cannot } from "../lib/errors.ts";
import { FileHelper } from "../volumes/file_helper.ts";
import { EXACT_COPY } from "../volumes/rsync.ts";
import { openedPath } from "../volumes/sandbox.ts";
import { heldDirectories } from "./programs.ts";
import script from "./renew_directories.pl" with { type: "text" };
import treeCalls from "./tree_calls.pl" with { type: "text" };

/** Maximum number of searches for programs, which may enter other directories during an eviction. */
const MAX_ROUNDS = 5;

/**
 * Cuts off the programs that work in a directory of `tree`, have one open, or have one mounted. Replaces each
 * such directory and its ancestors with new directories, and moves the files there, which changes their ctime.
 * Only root may have write access to the parent of `tree`. Throws if a directory cannot be replaced.
 */
export async function evictShells(tree: string): Promise<void> {
  for (let round = 0; round < MAX_ROUNDS; round++) {
    using files = openWithoutLinks(tree);
    if (await renew(tree, [...await heldDirectories(files)]) === 0) return;
  }
  throw cannot(`cut programs off from "${tree}"`, "unavailable", "they keep entering it");
}

/** Moves files back into the directory `tree` if {@linkcode evictShells} crashed while it was moving them. */
export async function repairTree(tree: string): Promise<void> {
  await renew(tree, []);
}

/** Replaces the directories of `tree` that have these inode numbers, and their ancestors. Returns how many. */
async function renew(tree: string, inodes: readonly bigint[]): Promise<number> {
  using opened = openWithoutLinks(dirname(tree));
  if (inodes.length === 0 && await opened.stat(`${basename(tree)}.old`) === undefined) return 0;
  const inside = join(openedPath(opened), basename(tree));
  const { signal } = new AbortController();
  await using helper = new FileHelper("perl", ["-e", treeCalls + script, inside, ...EXACT_COPY], {
    opened,
    changesImmutable: true,
    signal,
  });
  await helper.feed(new Blob(inodes.map((inode) => `${inode}\n`)).stream());
  const count = Number(await text(helper.output));
  await helper.end();
  return count;
}
