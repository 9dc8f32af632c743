/**
 * Finds the mounts of a running container whose source path now leads to other files. A bind mount stays with the file that it was made
 * of, whatever happens to the path. The kernel's mount tables tell which file that is, so nothing has to be stored at the start.
 */

import { posix } from "node:path";
import { openRoot } from "../files/foreign_trees.ts";
import { AbortScope, untilAborted } from "../lib/async.ts";
import { ignoreMissing, isEmptyDirectory } from "../lib/files.ts";
import { type HostMount, isHidden, mountedCovers } from "./mount_table.ts";
import { isWithin } from "./names.ts";

/** What the kernel appends to the root of a mount whose file has no name any more. */
const DELETED = "//deleted";
/** Time for looking at the files of one mount, whose file system may hang, in milliseconds. */
const LOOK_MS = 2_000;

/** A mount that a container was started with. */
export interface RequestedMount {
  /** Path on the node, without symbolic links. */
  source: string;
  /** Path in the container. */
  target: string;
  /** Path in the mount table of the container's task. It differs from `target` for a microVM. */
  mountPoint: string;
  isReadOnly: boolean;
  /** Whether the source is a part of a volume. */
  isInVolume: boolean;
}

/** What has become of the files that a container still has; see the message `ReplacedMount`. */
export interface OldSource {
  cause: "deleted" | "renamed" | "hidden" | "unmounted";
  location: string;
}

/** See the message `ReplacedMount`. */
export interface ReplacedMount extends OldSource, Pick<RequestedMount, "source" | "target" | "isReadOnly"> {
  hasFiles: boolean;
}

/** The mounts of the node, and those of a container's task. */
export interface MountTables {
  node: readonly HostMount[];
  task: readonly HostMount[];
}

/** The task of a running container. */
interface Task extends MountTables {
  /** Its root directory, such as /proc/PID/root. */
  root: string;
  /** Milliseconds since the epoch. */
  startedAtMs: number;
}

/** Returns those of these mounts whose source was replaced. */
export async function findReplacedMounts(
  mounts: readonly RequestedMount[],
  task: Task,
): Promise<ReplacedMount[]> {
  const found = await Promise.all(mounts.map((mount) => examine(asOwnerKnowsIt(mount, task.node), task)));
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
  // Files that cannot be read may still be data.
  const [files, isUnbound] = await untilAborted(looking, scope.signal).catch(() => ["some", false]);
  if (files === "same") return undefined;
  const cause = isUnbound ? "unmounted" : old.cause;
  return { source, target, isReadOnly, cause, location: old.location, hasFiles: files === "some" };
}

/** Compares the mount tables, without I/O. Returns undefined if the task has the file that is at the source now. */
export function oldSourceOf(
  { source, mountPoint, isInVolume }: RequestedMount,
  { node, task }: MountTables,
): OldSource | undefined {
  const around = node.filter(({ path }) => isWithin(source, path));
  const present = visibleMount(source, node);
  // An idle automount returns at the next access.
  if (present === undefined || present.type === "autofs") return undefined;
  const shows = (own: HostMount, mount: HostMount) =>
    own.device === mount.device && own.root === rootOf(source, mount);
  // At any mount point, because a container can rename the directories above those.
  if (task.some((own) => shows(own, present))) return undefined;
  const own = task.find(({ path }) => path === mountPoint);
  // A process that has changed its root directory does not list the mounts outside of that.
  if (own === undefined) return undefined;
  // The agent itself mounts and unmounts these file systems, and restarts their users.
  const isManaged = isInVolume || mountedCovers([...node]).some(({ path }) => isWithin(source, path));
  if (own.device !== present.device && isManaged) return undefined;
  if (around.some((mount) => shows(own, mount))) return { cause: "hidden", location: present.path };
  if (!around.some(({ device }) => device === own.device)) {
    return { cause: "unmounted", location: own.source };
  }
  if (own.root.endsWith(DELETED)) return { cause: "deleted", location: "" };
  const holder = [present, ...node].find((mount) => contains(mount, own));
  return { cause: "renamed", location: holder ? pathOf(own.root, holder) : "" };
}

/** Replaces a source in a volume by its path in the managed directory, if this node has one for that volume. */
function asOwnerKnowsIt(mount: RequestedMount, node: readonly HostMount[]): RequestedMount {
  const volume = mount.isInVolume ? visibleMount(mount.source, node) : undefined;
  if (volume === undefined) return mount;
  const file = { device: volume.device, root: rootOf(mount.source, volume) };
  const live = mountedCovers([...node]).find(({ live }) => live && contains(live, file))?.live;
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
    return mountPoint; // the task has no such mount any more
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

/** Reverses {@linkcode rootOf}. */
function pathOf(root: string, mount: HostMount): string {
  return posix.join(mount.path, posix.relative(mount.root, root));
}

function contains(mount: HostMount, { device, root }: Pick<HostMount, "device" | "root">): boolean {
  return mount.device === device && isWithin(root, mount.root);
}

/**
 * Reports whether the old source at `location` had been bind-mounted at `source`, and was unmounted. The mount tables show that like a
 * renaming, but a renaming changes the status time of a directory on the way to the source.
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
    // Deno rounds `ctime` down to whole seconds.
    if (stat.ctime!.getTime() + 1_000 > startedAtMs) return false;
  }
  return true;
}

/** Tells whether the mounted file is the source after all, as under another spelling, and otherwise whether it has data. */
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
  // Editors save by replacing a file. Its old version only matters if it has changes that are newer than its successor.
  // An empty file or a directory is no new version: it may stand in for a deleted database that only the container still has.
  const isSuperseded = cause === "deleted" && present?.isFile && present.size > 0 &&
    old.mtime! <= present.mtime!;
  return old.isFile && old.size > 0 && !isSuperseded ? "some" : "none";
}
