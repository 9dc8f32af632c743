/**
 * Finds the mounts of managed directories in the mount table. Each managed directory has a placeholder FUSE
 * mount on which every access fails, and the volume is mounted on top of that. The placeholder is recognized
 * by its file system type, `fuse.ID`. The path is no reliable key, because it changes when an ancestor
 * directory is renamed.
 */

import { type ForeignFile, openRoot, openWithoutLinks, PathError } from "../trees/foreign_trees.ts";
import { runCommand } from "../lib/command.ts";
import { cannot } from "../lib/errors.ts";
import { locationOf, MANAGED_DIRECTORY_PREFIX, type ManagedDirectory } from "./store.ts";
import {
  type HostMount,
  isFailingMount,
  isHidden,
  managedMounts,
  mayBeLive,
  mountId,
  parseMountTable,
  readMountTable,
} from "../volumes/mount_table.ts";

const PROBE_TIMEOUT_MS = 30_000;
/**
 * Maximum size of the mount table, in bytes. It is large because each container's line lists all layers of
 * the image.
 */
const MAX_MOUNT_TABLE_BYTES = 64 << 20;

/**
 * Returns the two mounts at the path of a managed directory: `failing`, a placeholder on which every access
 * fails, and `live`, the volume's files on top of it. Each is absent if it does not exist, or if a later
 * mount hides it.
 */
export function mountsOfManagedDirectory(
  managed: ManagedDirectory,
  table = readMountTable(),
): { failing?: HostMount; live?: HostMount } {
  const all = managedMounts(table).filter(({ failing }) => failing.type === `fuse.${managed.id}`);
  return all.find(({ path }) => path === locationOf(managed)) ?? all.at(0) ?? {};
}

/**
 * Returns the mounts that show the volume's files at a managed directory, except for any that a later mount
 * hides.
 */
export function managedDirectoriesOf({ id }: ManagedDirectory): HostMount[] {
  const table = readMountTable();
  return liveMountsIn(table, id).filter((live) => !isHidden(live, table));
}

/**
 * Returns whether the user has mounted a file system at a path, even if a managed directory is mounted on top
 * of it.
 */
export function hasDiskAt(path: string): boolean {
  const table = readMountTable();
  const id = managedMounts(table).find((each) => each.path === path)?.failing.parentId;
  return table.some((each) =>
    each.path === path && (id === undefined ? !isHidden(each, table) : each.id === id)
  );
}

/**
 * Returns whether a path leads to a mount of the managed directory. This is no longer so after an ancestor
 * directory was renamed, or mounted over.
 */
export function leadsTo(path: string, managed: ManagedDirectory): boolean {
  try {
    using opened = openRoot(path);
    const { failing, live } = mountsOfManagedDirectory(managed);
    return [failing?.id, live?.id].includes(mountId(opened.fd));
  } catch (error) {
    if (error instanceof PathError) return false;
    throw error;
  }
}

/**
 * Returns the mounts that show a volume's files at one managed directory, or by default at all managed
 * directories. One directory can have several such mounts, because a bind mount of an ancestor directory
 * copies them.
 */
export function liveMountsIn(
  table: readonly HostMount[],
  managedDirectoryId = MANAGED_DIRECTORY_PREFIX,
): HostMount[] {
  const failing = new Set(
    table.filter(isFailingMount).filter(({ type }) => type.startsWith(`fuse.${managedDirectoryId}`)).map((
      { id },
    ) => id),
  );
  return table.filter((mount) => failing.has(mount.parentId) && mayBeLive(mount));
}

/**
 * Returns whether the volume's mount at a managed directory keeps its `unbindable` flag in a new mount
 * namespace, which is where a container runtime creates its bind mounts. Some kernels drop the flag in a new
 * namespace.
 * See tools/upstream-bugs/unbindable-lost-in-new-namespace.sh.
 */
export async function isUnbindableInNewNamespace(managed: ManagedDirectory): Promise<boolean> {
  const args = ["--mount", "--propagation=slave", "cat", "/proc/self/mountinfo"];
  const { stdout } = await runCommand({
    program: "unshare",
    args,
    timeoutMs: PROBE_TIMEOUT_MS,
    maxOutputBytes: MAX_MOUNT_TABLE_BYTES,
  });
  return mountsOfManagedDirectory(managed, parseMountTable(stdout)).live?.isUnbindable === true;
}

/**
 * Opens the root of exactly this mount, without sending a request to the file system. Throws if the mount's
 * path now leads to a different mount.
 */
export function openMount({ id, path }: HostMount): ForeignFile {
  const opened = openWithoutLinks(path);
  if (mountId(opened.fd) === id) return opened;
  opened[Symbol.dispose]();
  throw cannot(`open the mount at "${path}"`, "unavailable", "another mount has replaced it");
}
