/** Finds the programs of the machine that still use a folder which has left its path. */

import { readdir } from "node:fs/promises";
import { type ForeignFile, PathError } from "../files/foreign_trees.ts";
import { runCommand } from "../lib/command.ts";
import { isHidden, parseMountTable } from "../volumes/mount_table.ts";
import { isWithin } from "../volumes/names.ts";
import { liveMountsIn } from "./layers.ts";

/** Prints the link in /proc, and its target, of each working directory and each file that is open for writing. Such a link is writable. */
const LIST_HANDLES = /* sh */ String.raw`printf '%s\n' /proc/[0-9]*/fd /proc/[0-9]*/cwd | xargs sh -c '
  find "$@" -maxdepth 1 -perm -u+w -lname "/*" ! -lname /dev/null -printf "%p\0%l\0"' sh 2>/dev/null`;
const LIST_TIMEOUT_MS = 60_000;

/** Returns the programs that work in a folder or write to its files, each as `NAME (pid N)`. With `isWriting`, only the latter. */
export async function programsIn(folder: string, { isWriting = false } = {}): Promise<string[]> {
  const found = (await listHandles()).filter(({ target, isFile }) =>
    isWithin(target, folder) && (isFile || (!isWriting && !target.endsWith(" (deleted)")))
  );
  return await describe(found.map(({ pid }) => pid));
}

/** Returns the relative paths of the working directories in a folder, also of those that were entered through a live mount that has gone. */
export async function enteredDirectories(folder: ForeignFile): Promise<string[]> {
  const root = await Deno.readLink(folder.path);
  const paths: string[] = [];
  for (const { link, target } of (await listHandles()).filter(({ isFile }) => !isFile)) {
    const inner = isWithin(target, root) ? target.slice(root.length) : target;
    if (await isDetachedIn({ link, target: inner }, folder)) paths.push(inner.slice(1) || ".");
  }
  return paths;
}

/**
 * Returns the programs that can still write to `files` after the live mount of a cover was made read-only and detached. Other mount namespaces
 * have their own copies of it, and the watchdog detaches a live mount that is writable. Without `files`, only those copies count.
 */
export async function remainingWriters(coverId: string, files: ForeignFile | undefined): Promise<string[]> {
  const own = await namespaceOf("self");
  const seen = new Set([own]);
  const pids: string[] = [];
  for (const pid of (await readdir("/proc")).filter((name) => /^\d+$/.test(name))) {
    const namespace = await namespaceOf(pid);
    if (seen.has(namespace)) continue;
    seen.add(namespace);
    const table = parseMountTable(await readOf(pid, "mountinfo"));
    const covers = liveMountsIn(table, coverId).filter((live) => !isHidden(live, table));
    if (covers.some(({ options }) => options.includes("rw"))) pids.push(pid);
  }
  if (files === undefined) return await describe(pids);
  for (const handle of await listHandles()) {
    if (await isDetachedIn(handle, files) && (handle.isFile || await namespaceOf(handle.pid) !== own)) {
      pids.push(handle.pid);
    }
  }
  return await describe(pids);
}

async function listHandles(): Promise<{ pid: string; link: string; target: string; isFile: boolean }[]> {
  const { stdout } = await runCommand({
    program: "sh",
    args: ["-c", LIST_HANDLES],
    timeoutMs: LIST_TIMEOUT_MS,
  });
  return Array.from(
    stdout.matchAll(/(\/proc\/(\d+)\/[^\0]+)\0([^\0]*)\0/g),
    ([, link, pid, target]) => ({ pid, link, target, isFile: !link.endsWith("/cwd") }),
  );
}

/** In a detached mount, the kernel names a file by its path below that mount. */
async function isDetachedIn(
  { link, target }: { link: string; target: string },
  files: ForeignFile,
): Promise<boolean> {
  try {
    using named = files.open(`.${target}`);
    const [a, b] = await Promise.all([Deno.stat(named.path), Deno.stat(link).catch(() => undefined)]); // it was closed
    return a.dev === b?.dev && a.ino === b.ino;
  } catch (error) {
    if (error instanceof PathError) return false;
    throw error;
  }
}

function describe(pids: readonly string[]): Promise<string[]> {
  return Promise.all(
    Array.from(
      new Set(pids),
      async (pid) => `${(await readOf(pid, "comm")).replace(/\p{Cc}/gu, "")} (pid ${pid})`,
    ),
  );
}

function namespaceOf(pid: string): Promise<string> {
  return Deno.readLink(`/proc/${pid}/ns/mnt`).catch(() => ""); // it has ended
}

function readOf(pid: string, file: string): Promise<string> {
  return Deno.readTextFile(`/proc/${pid}/${file}`).catch(() => ""); // it has ended
}
