/** Finds the mounts of covers by the type of their failing mount, `fuse.ID`. Their paths change when a folder around them is renamed. */

import { type ForeignFile, openRoot, openWithoutLinks, PathError } from "../files/foreign_trees.ts";
import { runCommand } from "../lib/command.ts";
import { RuntimeError } from "../lib/errors.ts";
import { type Cover, COVER_PREFIX, locationOf } from "./cover_store.ts";
import {
  type HostMount,
  isFailingMount,
  isHidden,
  mayBeLive,
  mountedCovers,
  mountId,
  parseMountTable,
  readMountTable,
} from "../volumes/mount_table.ts";

const PROBE_TIMEOUT_MS = 30_000;
/** Maximum size of the mount table, bytes. The line of each container lists all layers of its image. */
const MAX_MOUNT_TABLE_BYTES = 64 << 20;

/** Returns the failing mount of a cover, and the mount that covers it, as far as they exist and no later mount hides them. */
export function mountsOfCover(
  cover: Cover,
  table = readMountTable(),
): { failing?: HostMount; live?: HostMount } {
  const all = mountedCovers(table).filter(({ failing }) => failing.type === `fuse.${cover.id}`);
  return all.find(({ path }) => path === locationOf(cover)) ?? all.at(0) ?? {};
}

/** Returns the live mounts of a cover that no later mount hides. */
export function coversOf({ id }: Cover): HostMount[] {
  const table = readMountTable();
  return liveMountsIn(table, id).filter((live) => !isHidden(live, table));
}

/** Reports whether a path is the mount point of a file system of the user's, whether or not a cover lies on that. */
export function hasDiskAt(path: string): boolean {
  const table = readMountTable();
  const id = mountedCovers(table).find((each) => each.path === path)?.failing.parentId;
  return table.some((each) =>
    each.path === path && (id === undefined ? !isHidden(each, table) : each.id === id)
  );
}

/** Reports whether a path leads to a mount of a cover. It does not after a folder around it was renamed, or mounted over. */
export function leadsTo(path: string, cover: Cover): boolean {
  try {
    using opened = openRoot(path);
    const { failing, live } = mountsOfCover(cover);
    return [failing?.id, live?.id].includes(mountId(opened.fd));
  } catch (error) {
    if (error instanceof PathError) return false;
    throw error;
  }
}

/** Returns the live mounts of a cover, or of all. A bind mount of a folder around a cover has a copy of its mounts. */
export function liveMountsIn(table: readonly HostMount[], coverId = COVER_PREFIX): HostMount[] {
  const failing = new Set(
    table.filter(isFailingMount).filter(({ type }) => type.startsWith(`fuse.${coverId}`)).map(({ id }) => id),
  );
  return table.filter((mount) => failing.has(mount.parentId) && mayBeLive(mount));
}

/** Reports whether a live mount is unbindable also in a new mount namespace, where a container runtime binds. Some kernels drop the flag there. */
export async function barsContainers(cover: Cover): Promise<boolean> {
  const args = ["--mount", "--propagation=slave", "cat", "/proc/self/mountinfo"];
  const { stdout } = await runCommand({
    program: "unshare",
    args,
    timeoutMs: PROBE_TIMEOUT_MS,
    maxOutputBytes: MAX_MOUNT_TABLE_BYTES,
  });
  return mountsOfCover(cover, parseMountTable(stdout)).live?.isUnbindable === true;
}

/** Opens the root of exactly this mount, without a request to its file system. Throws if its path leads elsewhere by now. */
export function openMount({ id, path }: HostMount): ForeignFile {
  const opened = openWithoutLinks(path);
  if (mountId(opened.fd) === id) return opened;
  opened[Symbol.dispose]();
  throw new RuntimeError("unavailable", `Cannot open the mount at "${path}": another mount has replaced it`);
}
