/**
 * Freezes a directory tree: gives each directory and regular file the immutable attribute (`chattr +i`). The
 * attribute belongs to the inode, so it holds for every path, mount and descriptor.
 *
 * Paths are relative and start with ".". They are Latin-1 strings, because file names can contain any bytes.
 */

import { Buffer } from "node:buffer";
import { buffer } from "node:stream/consumers";
import type { ForeignFile } from "../trees/foreign_trees.ts";
import { syncFileSystem } from "../lib/files.ts";
import { FREEZING_PROCESS } from "../volumes/change_watch.ts";
import { FileHelper } from "../volumes/file_helper.ts";
import type { FormerCtimes } from "../volumes/rsync.ts";
import { openedPath } from "../volumes/sandbox.ts";
import script from "./frozen_tree.pl" with { type: "text" };
import treeCalls from "./tree_calls.pl" with { type: "text" };

const SYS_STATX = Deno.build.arch === "aarch64" ? "291" : "332";

/** A file or directory that was created, changed or deleted. */
export interface Edit {
  path: string;
  isDirectory: boolean;
}

/** Returns the paths that are immutable. */
export async function findImmutable(tree: ForeignFile): Promise<string[]> {
  return recordsOf(await run("find", { tree }));
}

/** Freezes a tree, as far as its file system can. Returns a listing for {@linkcode editsSince}. */
export function freeze(tree: ForeignFile): Promise<Uint8Array> {
  return run("freeze", { tree });
}

/**
 * Clears the immutable attribute everywhere but at the paths in `kept`. That is durable, because the record of
 * the write block, which is deleted next, may be on another disk.
 */
export async function thaw(tree: ForeignFile, kept: readonly string[]): Promise<void> {
  await run("thaw", { tree, input: Buffer.from(kept.map((path) => `${path}\0`).join(""), "latin1") });
  await syncFileSystem(tree.path, new AbortController().signal);
}

/** Returns how a tree differs from the listing that {@linkcode freeze} has made. */
export async function editsSince(tree: ForeignFile, listing: Uint8Array): Promise<Edit[]> {
  return recordsOf(await run("compare", { tree, input: listing })).map((record) => ({
    path: record.slice(record.indexOf(" ") + 1),
    isDirectory: record.startsWith("d"),
  }));
}

/** Returns the ctimes that {@linkcode freeze} has overwritten, from its listing. */
export function formerCtimesIn(listing: Uint8Array): FormerCtimes {
  const ctimes = new Map<string, string>();
  for (const record of recordsOf(Buffer.from(listing))) {
    const [, ctime, path] = /^\S+ (\S+) \.\/?(.*)$/s.exec(record)!;
    if (ctime !== "-") ctimes.set(path, ctime);
  }
  return ctimes;
}

async function run(
  action: "find" | "freeze" | "thaw" | "compare",
  { tree, input = new Uint8Array() }: { tree: ForeignFile; input?: Uint8Array },
): Promise<Buffer> {
  const args = ["-e", treeCalls + script, action, openedPath(tree), FREEZING_PROCESS, SYS_STATX];
  const { signal } = new AbortController();
  await using helper = new FileHelper("perl", args, { opened: tree, changesImmutable: true, signal });
  const [output] = await Promise.all([buffer(helper.output), helper.feed(ReadableStream.from([input]))]);
  await helper.end();
  return output;
}

function recordsOf(output: Buffer): string[] {
  return output.toString("latin1").split("\0").slice(0, -1);
}
