/** Finds the programs of the machine that still use a folder which has left its path. */

import { readdir } from "node:fs/promises";
import { type ForeignFile, PathError } from "../files/foreign_trees.ts";
import { eachRecord, runCommand } from "../lib/command.ts";
import { reasonOf, RuntimeError } from "../lib/errors.ts";
import { whileProgressing } from "../lib/progress.ts";
import { isHidden, parseMountTable } from "../volumes/mount_table.ts";
import { isWithin } from "../volumes/names.ts";
import { liveMountsIn } from "./layers.ts";

/**
 * Prints the link in /proc, a space, and the target of each working directory, and with an argument also of each file that is open for
 * writing. Such a link is writable. The first `find` that is killed ends the listing.
 */
const LIST_HANDLES = /* sh */ String.raw`{
  printf '%s\n' /proc/[0-9]*/cwd
  [ $# = 0 ] || printf '%s\n' /proc/[0-9]*/fd
} | xargs sh -c '
  exec find "$@" -maxdepth 1 -perm -u+w -lname "/*" ! -lname /dev/null -printf "%p %l\0"' sh 2>/dev/null`;
/** Exit code of xargs if `find` has reported an error, as it does for each process that exits meanwhile. */
const SOME_FAILED = 123;
/** Time without a new entry after which the listing fails, milliseconds. */
const LIST_IDLE_MS = 60_000;

/** A working directory of a process, or a file that the process has open for writing. */
interface Handle {
  pid: string;
  /** Its link in /proc, and the target of that link. */
  link: string;
  target: string;
  isFile: boolean;
}

/** Returns the programs that work in a folder or write to its files, each as `NAME (pid N)`. With `isWriting`, only the latter. */
export async function programsIn(folder: string, { isWriting = false } = {}): Promise<string[]> {
  const pids = new Set<string>();
  await visitHandles(({ pid, target, isFile }) => {
    if (isWithin(target, folder) && (isFile || (!isWriting && !target.endsWith(" (deleted)")))) pids.add(pid);
  }, { withFiles: true });
  return await describe(pids);
}

/** Returns the relative paths of the working directories in a folder, also of those that were entered through a live mount that has gone. */
export async function enteredDirectories(folder: ForeignFile): Promise<string[]> {
  const root = await Deno.readLink(folder.path);
  const paths: string[] = [];
  await visitHandles(async ({ link, target }) => {
    const inner = isWithin(target, root) ? target.slice(root.length) : target;
    if (await isDetachedIn({ link, target: inner }, folder)) paths.push(inner.slice(1) || ".");
  }, { withFiles: false });
  return paths;
}

/**
 * Returns the programs that can still write to `files` after the live mount of a cover was made read-only and detached. Other mount namespaces
 * have their own copies of it, and the watchdog detaches a live mount that is writable. Without `files`, only those copies count.
 */
export async function remainingWriters(coverId: string, files: ForeignFile | undefined): Promise<string[]> {
  const own = await namespaceOf("self");
  const seen = new Set([own]);
  const pids = new Set<string>();
  for (const pid of (await readdir("/proc")).filter((name) => /^\d+$/.test(name))) {
    const namespace = await namespaceOf(pid);
    if (seen.has(namespace)) continue;
    seen.add(namespace);
    const table = parseMountTable(await readOf(pid, "mountinfo"));
    const covers = liveMountsIn(table, coverId).filter((live) => !isHidden(live, table));
    if (covers.some(({ options }) => options.includes("rw"))) pids.add(pid);
  }
  if (files === undefined) return await describe(pids);
  await visitHandles(async (handle) => {
    if (pids.has(handle.pid) || !await isDetachedIn(handle, files)) return;
    if (handle.isFile || await namespaceOf(handle.pid) !== own) pids.add(handle.pid);
  }, { withFiles: true });
  return await describe(pids);
}

/** Calls `visit` for each handle of the machine. Any container can make that list very long, so it is not kept. Throws if it is incomplete. */
async function visitHandles(
  visit: (handle: Handle) => void | Promise<void>,
  { withFiles }: { withFiles: boolean },
): Promise<void> {
  let count = 0;
  const onStdout = eachRecord("\0", (record) => {
    count++;
    const [, link, pid, target] = /^(\/proc\/(\d+)\/\S+) (.*)$/s.exec(record)!;
    return visit({ pid, link, target, isFile: !link.endsWith("/cwd") });
  });
  const args = ["-c", LIST_HANDLES, "sh", ...withFiles ? ["files"] : []];
  const { code } = await whileProgressing(
    (signal) => runCommand({ program: "sh", args, onStdout, timeoutMs: Infinity, signal }),
    { counter: () => Promise.resolve(count), idleMs: LIST_IDLE_MS },
  ).catch((cause) => {
    throw new RuntimeError("failed", `Cannot list the open files: ${reasonOf(cause)}`, { cause });
  });
  if (code === 0 || code === SOME_FAILED) return;
  throw new RuntimeError("failed", `Cannot list the open files: xargs exited with code ${code}`);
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

function describe(pids: ReadonlySet<string>): Promise<string[]> {
  return Promise.all(
    Array.from(
      pids,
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
