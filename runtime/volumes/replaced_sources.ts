/**
 * Finds the mounts of a running container whose source path now leads to different files. A bind mount keeps
 * referring to the original file, whatever happens to the path. The kernel's mount tables identify that file,
 * so nothing has to be stored when the container starts.
 */

import { posix } from "node:path";
import type { OldSource, ReplacedMount } from "../contract/replaced_mounts.ts";
import { isWithin } from "../lib/paths.ts";
import { openRoot } from "../trees/foreign_trees.ts";
import { AbortScope, untilAborted } from "../lib/async.ts";
import { ignoreMissing, isEmptyDirectory } from "../lib/files.ts";
import { type HostMount, isHidden, managedMounts } from "./mount_table.ts";

/** Suffix that the kernel appends to the root of a mount whose file was deleted. */
const DELETED = "//deleted";
/** Timeout for inspecting the files of one mount, whose file system may hang, in milliseconds. */
const LOOK_MS = 2_000;

/** A mount that a container was started with. */
export interface RequestedMount {
  /** Host path, without symbolic links. */
  source: string;
  /** Path in the container. */
  target: string;
  /** Path in the mount table of the container's task. It differs from `target` for a microVM. */
  mountPoint: string;
  isReadOnly: boolean;
  /** Whether the mounted file or directory is inside a volume. */
  isInVolume: boolean;
}

/** The mount tables of the host and of a container's task. */
export interface MountTables {
  node: readonly HostMount[];
  task: readonly HostMount[];
}

/** The task of a running container. */
interface Task extends MountTables {
  /** Path at which the host sees the running container's root directory, such as /proc/PID/root. */
  root: string;
  /** Start time of the task, in milliseconds since the epoch. */
  startedAtMs: number;
}

/** Returns the mounts whose source was replaced after the task started. */
export async function findReplacedMounts(
  mounts: readonly RequestedMount[],
  task: Task,
): Promise<ReplacedMount[]> {
  const found = await Promise.all(
    mounts.map((mount) => examine(withManagedDirectoryPath(mount, task.node), task)),
  );
  return found.filter((each) => each !== undefined);
}

async function examine(given: RequestedMount, task: Task): Promise<ReplacedMount | undefined> {
  const { source, target, isReadOnly } = given;
  const mount = { ...given, mountPoint: realMountPoint(given.mountPoint, task) };
  const old = oldSourceOf(mount, task);
  if (old === undefined) return undefined;
  using scope = new AbortScope([], { timeoutMs: LOOK_MS });
  const looking = Promise.all([
    compareFiles(`${task.root}${mount.mountPoint}`, { source, cause: old.cause }),
    old.cause === "renamed" && wasBindMount(source, { ...task, location: old.location }),
  ]);
  // Check whether the replaced source, which the container still has mounted, contains any files. If the
  // check fails or times out, assume that it does.
  const [files, isUnbound] = await untilAborted(looking, scope.signal).catch(() => ["some", false]);
  if (files === "same") return undefined;
  const cause = isUnbound ? "unmounted" : old.cause;
  return { source, target, isReadOnly, cause, location: old.location, hasFiles: files === "some" };
}

/**
 * Compares the mount tables, without I/O, to find out what happened to a mount's original source. Returns
 * undefined if the task has mounted the file that is currently at the source path.
 */
export function oldSourceOf(
  { source, mountPoint, isInVolume }: RequestedMount,
  { node, task }: MountTables,
): OldSource | undefined {
  const around = node.filter(({ path }) => isWithin(source, path));
  const present = visibleMount(source, node);
  // Do not report the source as replaced if it is on an automount that is currently idle, because the next
  // access mounts it again.
  if (present === undefined || present.type === "autofs") return undefined;
  const shows = (own: HostMount, mount: HostMount) =>
    own.device === mount.device && own.root === rootOf(source, mount);
  // The mount's source has not been replaced if any mount in the container shows the directory that is now at
  // the source path. Search all mounts, because a container can move a mount point by renaming its parent
  // directories.
  if (task.some((own) => shows(own, present))) return undefined;
  const own = task.find(({ path }) => path === mountPoint);
  // Report nothing if the container's mount table lacks the mount. That can happen if its process has called
  // chroot, because the table then omits the mounts outside the new root.
  if (own === undefined) return undefined;
  // If the source is in a volume or a managed directory, do not report that its file system was mounted anew.
  // The agent itself remounts these, and restarts the containers that use them.
  const isManaged = isInVolume || managedMounts([...node]).some(({ path }) => isWithin(source, path));
  if (own.device !== present.device && isManaged) return undefined;
  if (around.some((mount) => shows(own, mount))) return { cause: "hidden", location: present.path };
  if (!around.some(({ device }) => device === own.device)) {
    return { cause: "unmounted", location: own.source };
  }
  if (own.root.endsWith(DELETED)) return { cause: "deleted", location: "" };
  const holder = [present, ...node].find((mount) => contains(mount, own));
  return { cause: "renamed", location: holder ? pathOf(own.root, holder) : "" };
}

/**
 * If a mount's source is in a volume that backs a managed directory on this node, replaces the source with
 * the corresponding path in that directory.
 */
function withManagedDirectoryPath(mount: RequestedMount, node: readonly HostMount[]): RequestedMount {
  const volume = mount.isInVolume ? visibleMount(mount.source, node) : undefined;
  if (volume === undefined) return mount;
  const file = { device: volume.device, root: rootOf(mount.source, volume) };
  const live = managedMounts([...node]).find(({ live }) => live && contains(live, file))?.live;
  return live === undefined ? mount : { ...mount, source: pathOf(file.root, live) };
}

/** Follows the image's symbolic links in a mount point, such as /var/run. */
function realMountPoint(mountPoint: string, { root, task }: Task): string {
  if (task.some(({ path }) => path === mountPoint)) return mountPoint;
  try {
    using opened = openRoot(root);
    using point = opened.openInRoot(mountPoint);
    return Deno.readLinkSync(point.path);
  } catch {
    return mountPoint; // the container's task no longer has this mount, so return the path unresolved
  }
}

/** Returns the mount to which a path leads, without touching any file system. */
function visibleMount(path: string, node: readonly HostMount[]): HostMount | undefined {
  const around = node.filter((mount) => isWithin(path, mount.path));
  const hasInner = (mount: HostMount) =>
    around.some((each) => each !== mount && each.parentId === mount.id && each.path !== "/");
  return around.findLast((mount) => !hasInner(mount) && !isHidden(mount, node));
}

/** Translates a path in a mount to the path in its file system. */
function rootOf(path: string, mount: HostMount): string {
  return posix.join(mount.root, posix.relative(mount.path, path));
}

/**
 * Translates a path within a file system to the path at which it appears in a mount of that file system. This
 * is the reverse of {@linkcode rootOf}.
 */
function pathOf(root: string, mount: HostMount): string {
  return posix.join(mount.path, posix.relative(mount.root, root));
}

function contains(mount: HostMount, { device, root }: Pick<HostMount, "device" | "root">): boolean {
  return mount.device === device && isWithin(root, mount.root);
}

/**
 * Returns whether a container's mount source `source` was itself a bind mount of the directory `location`,
 * and has since been unmounted on the host. In the mount tables, this looks the same as a rename of `source`
 * to `location`. The two are told apart by ctime, which a rename changes on a parent directory of `source`.
 */
async function wasBindMount(
  source: string,
  { location, node, startedAtMs }: Task & { location: string },
): Promise<boolean> {
  if (location === "" || visibleMount(source, node)?.path === source) return false;
  let exists = false;
  for (let path = source; !exists || !isWithin(location, path); path = posix.dirname(path)) {
    const stat = await Deno.lstat(path).catch(ignoreMissing);
    if (stat === undefined) continue;
    exists = true;
    // Add a second, because Deno rounds `ctime` down to whole seconds.
    if (stat.ctime!.getTime() + 1_000 > startedAtMs) return false;
  }
  return true;
}

/**
 * Compares the file that a container has mounted with the file that is now at the mount's source path.
 * Returns "same" if they are the same file. Otherwise returns "some" if the mounted file holds data that
 * could be lost, and "none" if not.
 */
async function compareFiles(
  mounted: string,
  { source, cause }: Pick<ReplacedMount, "source" | "cause">,
): Promise<"same" | "some" | "none"> {
  const [old, present] = await Promise.all(
    [mounted, source].map((path) => Deno.lstat(path).catch(ignoreMissing)),
  );
  if (old === undefined) return "none";
  if (old.dev === present?.dev && old.ino === present.ino) return "same";
  if (old.isDirectory) return cause === "deleted" || await isEmptyDirectory(mounted) ? "none" : "some";
  // Decide whether the container's deleted file has merely been replaced by a newer version, as editors do
  // when they save. In that case, no data is at risk. An empty file or a directory at the source path does
  // not count as a newer version: it may be a placeholder for a deleted database that only the container
  // still has.
  const isSuperseded = cause === "deleted" && present?.isFile && present.size > 0 &&
    old.mtime! <= present.mtime!;
  return old.isFile && old.size > 0 && !isSuperseded ? "some" : "none";
}
