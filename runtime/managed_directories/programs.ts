/** Finds the programs on the host that still use a directory after it was renamed or unmounted. */

import { Buffer } from "node:buffer";
import { constants } from "node:fs";
import { readdir } from "node:fs/promises";
import { posix } from "node:path";
import { cString, libc } from "../deno/c_library.ts";
import { isWithin } from "../lib/paths.ts";
import { type ForeignFile, PathError } from "../trees/foreign_trees.ts";
import { sleep } from "../lib/async.ts";
import { eachRecord, runCommand } from "../lib/command.ts";
import { cannot, reasonOf } from "../lib/errors.ts";
import { whileProgressing } from "../lib/progress.ts";
import { type HostMount, isHidden, mountsAt, parseMountTable } from "../volumes/mount_table.ts";
import { liveMountsIn } from "./layers.ts";

/**
 * Shell script that prints a link in /proc, a space, and the link's target, for each process's working
 * directory and each open file whose link has the permissions $1. The link of a working directory has all, and
 * that of a file which is open for writing is writable. The listing stops as soon as one `find` is killed.
 */
const LIST_HANDLES = /* sh */ String.raw`printf '%s\n' /proc/[0-9]*/cwd /proc/[0-9]*/fd | xargs sh -c '
  exec find "$@" -maxdepth 1 -perm "$0" -lname "/*" ! -lname /dev/null -printf "%p %l\0"' "$1" 2>/dev/null`;
/** Arguments of statx(2). With AT_STATX_DONT_SYNC, it does not wait for a server that may be gone. */
const [AT_FDCWD, AT_STATX_DONT_SYNC, STATX_TYPE_AND_INODE] = [-100, 0x4000, 0x101];
/** Exit code of xargs if `find` has reported an error, as it does for each process that exits meanwhile. */
const SOME_FAILED = 123;
/** Time without a new entry after which the listing of open files fails, in milliseconds. */
const LIST_IDLE_MS = 60_000;
/** How long to wait for programs on the host to close their files, and how often to check. */
export const CLOSING = { giveUpAfterMs: 3_000, pause: () => sleep(200) };

/** A working directory of a process, or a file that the process has open. */
interface Handle {
  pid: string;
  /** Path of the link in /proc that refers to the directory or file. `target` is the link's target. */
  link: string;
  target: string;
  isFile: boolean;
}

/**
 * Returns the programs whose working directory is in a directory, or that have one of its files open for
 * writing, each as `NAME (pid N)`. With `isWriting`, returns only the writers. With `isOnHost`, omits
 * containers, and counts this process only if its output goes there.
 */
export async function programsIn(
  directory: string,
  { isWriting = false, isOnHost = false } = {},
): Promise<string[]> {
  const own = await namespaceOf("self");
  const isOfHost = async ({ pid, link }: Handle) =>
    pid === String(Deno.pid) ? /\/fd\/[12]$/.test(link) : await namespaceOf(pid) === own;
  const pids = new Set<string>();
  await visitHandles(async (handle) => {
    const { pid, target, isFile } = handle;
    const isUse = isFile || (!isWriting && !target.endsWith(" (deleted)"));
    if (isUse && isWithin(target, directory) && (!isOnHost || await isOfHost(handle))) pids.add(pid);
  });
  return await describe(pids);
}

/**
 * Returns the inode numbers of the directories through which programs may reach the files of `tree` without
 * its path: working directories, open directories, and the roots of writable mounts. The result also has
 * directories elsewhere on the same file system.
 */
export async function heldDirectories(tree: ForeignFile): Promise<Set<bigint>> {
  const { device } = identify(tree.path)!;
  const mounts = await otherMountsOf(tree);
  const inodes = new Set(mounts.filter(({ isDirectory }) => isDirectory).map(({ inode }) => inode));
  await visitHandles(({ pid, link, isFile }) => {
    const found = isFile && pid === String(Deno.pid) ? undefined : identify(link);
    if (found?.isDirectory && found.device === device) inodes.add(found.inode);
  }, { withReaders: true });
  return inodes;
}

/** Returns whether a directory is the source or the mount point of a mount, in any mount namespace. */
export async function isPartOfMount(directory: ForeignFile): Promise<boolean> {
  const path = await Deno.readLink(directory.path);
  const [outer] = mountsAt(path);
  const locationIn = (mount: HostMount, path: string) =>
    `${mount.device} ${posix.join(mount.root, posix.relative(mount.path, path))}`;
  const own = locationIn(outer, path);
  for await (const { table } of mountNamespaces()) {
    const parents = new Map(table.map((mount) => [mount.id, mount]));
    for (const mount of table) {
      const parent = parents.get(mount.parentId) ?? mount;
      if ([mount, parent].some((each) => locationIn(each, mount.path) === own)) return true;
    }
  }
  return false;
}

/**
 * Returns the writable mounts, in any mount namespace, that show `tree` or a part of it at another path. Each
 * has one `program` that sees it, as `NAME (pid N)`.
 */
export async function otherMountsOf(tree: ForeignFile): Promise<(Identity & { program: string })[]> {
  const path = await Deno.readLink(tree.path);
  const [outer] = mountsAt(path);
  const root = posix.join(outer.root, posix.relative(outer.path, path));
  const found = [];
  for await (const { pid, table } of mountNamespaces()) {
    for (const mount of table) {
      if (mount.device !== outer.device || mount.options[0] !== "rw" || !isWithin(mount.root, root)) continue;
      if (outer.path === path && mount.path === path) continue; // The disk's own mount, or a copy of that.
      try {
        using shown = tree.open(posix.relative(root, mount.root) || ".");
        found.push({ ...identify(shown.path)!, program: (await describe(new Set([pid])))[0] });
      } catch (error) {
        if (!(error instanceof PathError)) throw error; // Ignore the mount of a deleted file.
      }
    }
  }
  return found;
}

/**
 * Returns the programs that can still write to a volume's `files` after the volume's mount at a managed
 * directory was made read-only and lazily unmounted.
 *
 * Such writers can exist for two reasons. Other mount namespaces have their own copies of the mount. And the
 * fencing watchdog unmounts lazily without making the mount read-only first. If `files` is omitted, only the
 * other mount namespaces are checked.
 */
export async function remainingWriters(
  managedDirectoryId: string,
  files: ForeignFile | undefined,
): Promise<string[]> {
  const own = await namespaceOf("self");
  const pids = new Set<string>();
  for await (const { pid, table } of mountNamespaces({ except: [own] })) {
    const managedDirectories = liveMountsIn(table, managedDirectoryId).filter((live) =>
      !isHidden(live, table)
    );
    if (managedDirectories.some(({ options }) => options.includes("rw"))) pids.add(pid);
  }
  if (files === undefined) return await describe(pids);
  await visitHandles(async (handle) => {
    if (pids.has(handle.pid) || !await isDetachedIn(handle, files)) return;
    if (handle.isFile || await namespaceOf(handle.pid) !== own) pids.add(handle.pid);
  });
  return await describe(pids);
}

/** Yields the mounts of each mount namespace, with one of its processes. */
async function* mountNamespaces(
  { except = [] }: { except?: readonly string[] } = {},
): AsyncGenerator<{ pid: string; table: HostMount[] }> {
  const seen = new Set(except);
  for (const pid of (await readdir("/proc")).filter((name) => /^\d+$/.test(name))) {
    const namespace = await namespaceOf(pid);
    if (seen.has(namespace)) continue;
    seen.add(namespace);
    yield { pid, table: parseMountTable(await readOf(pid, "mountinfo")) };
  }
}

interface Identity {
  device: bigint;
  inode: bigint;
  isDirectory: boolean;
}

/** Identifies the file that a link in /proc refers to. Returns undefined if the file was closed meanwhile. */
function identify(link: string): Identity | undefined {
  const status = Buffer.alloc(256); // a `struct statx`
  if (libc.statx(AT_FDCWD, cString(link), AT_STATX_DONT_SYNC, STATX_TYPE_AND_INODE, status) < 0) return;
  const isDirectory = (status.readUInt16LE(28) & constants.S_IFMT) === constants.S_IFDIR;
  return { device: status.readBigUInt64LE(136), inode: status.readBigUInt64LE(32), isDirectory };
}

/**
 * Calls `visit` for each working directory on the machine, and for each file that is open for writing, or with
 * `withReaders` open at all. The list is streamed, because any container can make it very long. Throws if the
 * list is incomplete.
 */
async function visitHandles(
  visit: (handle: Handle) => void | Promise<void>,
  { withReaders = false } = {},
): Promise<void> {
  let count = 0;
  const onStdout = eachRecord("\0", (record) => {
    count++;
    const [, link, pid, target] = /^(\/proc\/(\d+)\/\S+) (.*)$/s.exec(record)!;
    return visit({ pid, link, target, isFile: !link.endsWith("/cwd") });
  });
  const args = ["-c", LIST_HANDLES, "sh", withReaders ? "-0" : "-u+w"];
  const { code } = await whileProgressing(
    (signal) => runCommand({ program: "sh", args, onStdout, timeoutMs: Infinity, signal }),
    { counter: () => Promise.resolve(count), idleMs: LIST_IDLE_MS },
  ).catch((cause) => {
    throw cannot("list the open files", "failed", reasonOf(cause), { cause });
  });
  if (code === 0 || code === SOME_FAILED) return;
  throw cannot("list the open files", "failed", `xargs exited with code ${code}`);
}

/**
 * Returns whether a link in /proc refers to a file in `files` through a detached mount. For such a mount, the
 * kernel reports the link's target relative to the mount's root.
 */
async function isDetachedIn(
  { link, target }: { link: string; target: string },
  files: ForeignFile,
): Promise<boolean> {
  try {
    using named = files.open(`.${target}`);
    const [a, b] = await Promise.all([Deno.stat(named.path), Deno.stat(link).catch(() => undefined)]); // Reading the link fails if the process has closed the file in the meantime.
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
  return Deno.readLink(`/proc/${pid}/ns/mnt`).catch(() => ""); // the process has exited
}

function readOf(pid: string, file: string): Promise<string> {
  return Deno.readTextFile(`/proc/${pid}/${file}`).catch(() => ""); // the process has exited
}
