import { posix } from "node:path";
import { isWithin } from "../lib/paths.ts";
import { isSystemPath } from "./names.ts";

const MOUNT_TABLE = "/proc/self/mountinfo";
/** Prefix of the file system type of a managed directory's placeholder. */
const FAILING_TYPE = "fuse.cover_";
/** Mount options that mark the read-only mounts of a write block. The first implies the second, so few others have both. */
const WRITE_BLOCK_OPTIONS = "noatime,nodiratime";

/** A line of /proc/self/mountinfo; see proc_pid_mountinfo(5). */
export interface HostMount {
  id: string;
  parentId: string;
  /**
   * Device number of the file system, as `MAJOR:MINOR`. `root` is the mounted directory within that file
   * system.
   */
  device: string;
  root: string;
  /** The mount point. */
  path: string;
  /** Type of the file system. */
  type: string;
  /** Source of the mount, such as the path of a device. */
  source: string;
  /** Options of the mount. The first option is `ro` or `rw`. */
  options: string[];
  /** Options of the mounted file system (superblock options). */
  superOptions: string[];
  isUnbindable: boolean;
}

/** Returns the mounts of this process, except those of write blocks, which show the same files as without them. */
export function readMountTable(): HostMount[] {
  const table = parseMountTable(Deno.readTextFileSync(MOUNT_TABLE));
  return table.filter((mount) => !isWriteBlock(mount, table));
}

/** Returns the mounts of all write blocks; see runtime/managed_directories/write_block.ts. */
export function readWriteBlocks(): HostMount[] {
  const text = Deno.readTextFileSync(MOUNT_TABLE);
  const table = text.includes(WRITE_BLOCK_OPTIONS) ? parseMountTable(text) : [];
  return table.filter((mount) => isWriteBlock(mount, table));
}

/** Whether a mount has the options of a write block, and shows the very file that it is mounted on. */
function isWriteBlock(
  { options, parentId, device, root, path }: HostMount,
  table: readonly HostMount[],
): boolean {
  if (options[0] !== "ro" || !options.join().includes(WRITE_BLOCK_OPTIONS)) return false;
  const parent = table.find(({ id }) => id === parentId);
  return parent?.device === device && root === posix.join(parent.root, posix.relative(parent.path, path));
}

/** Returns the mounts in the text of a process's `mountinfo`. */
export function parseMountTable(text: string): HostMount[] {
  const unescape = (path: string) =>
    path.replace(/\\(\d{3})/g, (_, octal) => String.fromCharCode(parseInt(octal, 8)));
  return text.split("\n").filter((line) => line !== "").map((line) => {
    const [[id, parentId, device, root, path, options, ...tags], [type, source, superOptions = ""]] = line
      .split(" - ").map((
        half,
      ) => half.split(" "));
    const paths = { root: unescape(root), path: unescape(path) };
    return {
      id,
      parentId,
      device,
      ...paths,
      type,
      source,
      options: options.split(","),
      superOptions: superOptions.split(","),
      isUnbindable: tags.includes("unbindable"),
    };
  });
}

/**
 * Returns the mount that contains a path, followed by the mounts below the path. Compares paths as text only,
 * without resolving symbolic links.
 */
export function mountsAt(path: string, all: readonly HostMount[] = readMountTable()): HostMount[] {
  const table = all.toSorted((a, b) => a.path.length - b.path.length);
  const above = table.filter((mount) => isWithin(path, mount.path));
  return [...above.slice(-1), ...table.filter((mount) => mount.path !== path && isWithin(mount.path, path))];
}

/**
 * Returns whether a mount is the placeholder of a managed directory: a FUSE mount below the volume's mount,
 * on which every access fails. Also checks that root owns the mount, because any user can mount FUSE with
 * this type.
 */
export function isFailingMount({ type, superOptions }: HostMount): boolean {
  return type.startsWith(FAILING_TYPE) && superOptions.includes("user_id=0");
}

/**
 * Returns whether a mount is hidden, because something else was mounted on its mount point or on an ancestor
 * directory.
 */
export function isHidden(mount: HostMount, table: readonly HostMount[]): boolean {
  const below = new Set([mount]);
  for (const { parentId } of below) below.add(table.find(({ id }) => id === parentId) ?? mount);
  const chain = [...below];
  // Look for another mount that was mounted over this one. Ignore mounts on "/", because a process keeps its
  // old root directory after such a mount.
  return table.some((other) => {
    const at = chain.findIndex(({ id }) => id === other.parentId);
    return at >= 0 && !below.has(other) && other.path !== "/" &&
      isWithin(chain[Math.max(at - 1, 0)].path, other.path);
  });
}

/** Returns a mount, followed by all mounts below it. */
export function mountTree(table: readonly HostMount[], rootId: string): HostMount[] {
  const tree = table.filter(({ id }) => id === rootId);
  for (const parent of tree) tree.push(...table.filter(({ parentId }) => parentId === parent.id));
  return tree;
}

/** Returns the id of the mount that contains an open file. */
export function mountId(fd: number): string {
  return /^mnt_id:\s*(\d+)$/m.exec(Deno.readTextFileSync(`/proc/self/fdinfo/${fd}`))![1];
}

/** Returns whether setuid bits or device files take effect on a mount. Returns true for an unknown mount. */
export function honorsSetuidOrDevices(mount: HostMount | undefined): boolean {
  return !mount?.options.includes("nosuid") || !mount.options.includes("nodev");
}

/** A managed directory, as it appears in the mount table. */
export interface ManagedMount {
  path: string;
  application: string;
  /**
   * The lower of the two mounts stacked on a managed directory. It makes every access fail, and is visible
   * only while the directory's files are unavailable.
   */
  failing: HostMount;
  /**
   * The mount that shows the managed directory's files, stacked on top of `failing`. Absent while the files
   * are unavailable on this node.
   */
  live?: HostMount;
}

/**
 * Returns the managed directories in a mount table, except for any that a later mount hides. Does not access
 * the directories.
 */
export function managedMounts(table = readTableIfManaged()): ManagedMount[] {
  return table.filter(isFailingMount).map((failing) => ({
    path: failing.path,
    application: failing.source.replace("hypercore:", ""),
    failing,
    live: table.find((each) => each.parentId === failing.id && mayBeLive(each)),
  })).filter(({ failing, live = failing }) => !isHidden(live, table));
}

/** Like {@linkcode readMountTable}, but skips the parsing and returns no mounts if none is a placeholder. */
function readTableIfManaged(): HostMount[] {
  const text = Deno.readTextFileSync(MOUNT_TABLE);
  return text.includes(FAILING_TYPE) ? parseMountTable(text) : [];
}

/**
 * Returns whether a mount at a managed directory may be that of the directory's volume, rather than a disk
 * that someone mounted there. A volume's mount always shows a subdirectory of a file system, whereas a disk's
 * mount shows the root.
 */
export function mayBeLive(mount: HostMount): boolean {
  return mount.root !== "/" && !honorsSetuidOrDevices(mount);
}

/**
 * Returns whether a bind mount of the host path `source` needs the files of a managed directory. Bind mounts
 * of system paths such as `/` do not, because they only serve to monitor the machine.
 */
export function needsManagedMount(source: string, { path }: Pick<ManagedMount, "path">): boolean {
  return !isSystemPath(source) && (isWithin(source, path) || isWithin(path, source));
}
