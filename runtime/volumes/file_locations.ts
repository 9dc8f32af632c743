/**
 * Compares files by their location on the file system, so that renames, symbolic links and bind mounts make
 * no difference. This works because the kernel reports a mount's source by its current path, even if the
 * directory was renamed after it was mounted.
 */

import { posix } from "node:path";
import { directories } from "../lib/files.ts";
import { isWithin } from "../lib/paths.ts";
import { type HostMount, mountsAt, parseMountTable } from "./mount_table.ts";

/**
 * The location of a file or directory: the device of its file system, and the path from the root of that file
 * system.
 */
export type FileLocation = Pick<HostMount, "device" | "root">;

/**
 * Returns the locations that a recursive bind mount of `path` would expose. The path must contain no symbolic
 * links, and need not exist.
 */
export function locationsAt(path: string, table: readonly HostMount[]): FileLocation[] {
  const [outer, ...inner] = mountsAt(path, table);
  if (outer === undefined) return inner;
  return [{ device: outer.device, root: posix.join(outer.root, posix.relative(outer.path, path)) }, ...inner];
}

/**
 * Returns the locations that a container has mounted for writing at or below the mount points `points`. `pid`
 * is the process of the container's task. Returns none if the container is not running.
 */
export async function locationsMountedBy(pid: number, points: readonly string[]): Promise<FileLocation[]> {
  // Also look at the mounts of the task's sibling processes. Under gVisor, the container's mounts belong to a
  // file server process, which is such a sibling.
  for (const each of new Set([pid, ...await siblingsOf(pid)])) {
    const found = parseMountTable(await readProcess(`${each}/mountinfo`))
      .filter(({ path, options }) => options[0] === "rw" && points.some((point) => isWithin(path, point)));
    if (found.length > 0) return found;
  }
  return [];
}

/** Reports whether two sets of locations have a file in common. */
export function haveCommonFiles(left: readonly FileLocation[], right: readonly FileLocation[]): boolean {
  return left.some((a) =>
    right.some((b) => a.device === b.device && (isWithin(a.root, b.root) || isWithin(b.root, a.root)))
  );
}

/**
 * Returns the pids of all children of a process's parent. The parent of a task is the containerd shim, which
 * serves only that container.
 */
async function siblingsOf(pid: number): Promise<number[]> {
  const parent = /^PPid:\s*(\d+)$/m.exec(await readProcess(`${pid}/status`))?.[1];
  if (parent === undefined) return [];
  const threads = await directories(`/proc/${parent}/task`);
  const lists = await Promise.all(threads.map((thread) => readProcess(`${parent}/task/${thread}/children`)));
  return lists.flatMap((list) => list.split(" ")).filter(Boolean).map(Number);
}

/** Reads a file below /proc. Returns an empty text if the process has exited. */
function readProcess(path: string): Promise<string> {
  return Deno.readTextFile(`/proc/${path}`).catch(() => "");
}
