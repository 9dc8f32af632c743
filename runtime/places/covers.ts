/** Finds the mounts of places by the type of their failing mount, `fuse.ID`. Their paths change when a folder around them is renamed. */

import { type ForeignFile, openRoot, openWithoutLinks, PathError } from "../files/foreign_trees.ts";
import { runCommand } from "../lib/command.ts";
import { RuntimeError } from "../lib/errors.ts";
import { locationOf, type Place, PLACE_PREFIX } from "./place_store.ts";
import {
  type HostMount,
  isFailingMount,
  isHidden,
  mayBeCover,
  mountId,
  parseMountTable,
  placeMounts,
  readMountTable,
} from "../volumes/mount_table.ts";

const PROBE_TIMEOUT_MS = 30_000;

/** Returns the failing mount of a place, and the mount that covers it, as far as they exist and no later mount hides them. */
export function mountsOfPlace(
  place: Place,
  table = readMountTable(),
): { failing?: HostMount; cover?: HostMount } {
  const all = placeMounts(table).filter(({ failing }) => failing.type === `fuse.${place.id}`);
  return all.find(({ path }) => path === locationOf(place)) ?? all.at(0) ?? {};
}

/** Returns the covers of a place that no later mount hides. */
export function coversOf({ id }: Place): HostMount[] {
  const table = readMountTable();
  return coversIn(table, id).filter((cover) => !isHidden(cover, table));
}

/** Reports whether a path is the mount point of a file system of the user's, whether or not a place lies on that. */
export function hasDiskAt(path: string): boolean {
  const table = readMountTable();
  const id = placeMounts(table).find((each) => each.path === path)?.failing.parentId;
  return table.some((each) =>
    each.path === path && (id === undefined ? !isHidden(each, table) : each.id === id)
  );
}

/** Reports whether a path leads to a mount of a place. It does not after a folder around it was renamed, or mounted over. */
export function leadsTo(path: string, place: Place): boolean {
  try {
    using opened = openRoot(path);
    const { failing, cover } = mountsOfPlace(place);
    return [failing?.id, cover?.id].includes(mountId(opened.fd));
  } catch (error) {
    if (error instanceof PathError) return false;
    throw error;
  }
}

/** Returns the covers of a place, or of all. A bind mount of a folder around a place has a copy of its mounts. */
export function coversIn(table: readonly HostMount[], placeId = PLACE_PREFIX): HostMount[] {
  const failing = new Set(
    table.filter(isFailingMount).filter(({ type }) => type.startsWith(`fuse.${placeId}`)).map(({ id }) => id),
  );
  return table.filter((mount) => failing.has(mount.parentId) && mayBeCover(mount));
}

/** Reports whether a cover is unbindable also in a new mount namespace, where a container runtime binds. Some kernels drop the flag there. */
export async function barsContainers(place: Place): Promise<boolean> {
  const args = ["--mount", "--propagation=slave", "cat", "/proc/self/mountinfo"];
  const { stdout } = await runCommand({ program: "unshare", args, timeoutMs: PROBE_TIMEOUT_MS });
  return mountsOfPlace(place, parseMountTable(stdout)).cover?.isUnbindable === true;
}

/** Opens the root of exactly this mount, without a request to its file system. Throws if its path leads elsewhere by now. */
export function openMount({ id, path }: HostMount): ForeignFile {
  const opened = openWithoutLinks(path);
  if (mountId(opened.fd) === id) return opened;
  opened[Symbol.dispose]();
  throw new RuntimeError("unavailable", `Cannot open the mount at "${path}": another one has taken its path`);
}
