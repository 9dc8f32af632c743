/**
 * Mounts and error messages for containers that bind-mount a path inside another application's managed
 * directory, or a parent of such a directory.
 */

import { posix } from "node:path";
import { cannot, type RuntimeError } from "../lib/errors.ts";
import { isWithin } from "../lib/paths.ts";
import { type HostMount, type ManagedMount } from "./mount_table.ts";
import { volumePart } from "./names.ts";

/**
 * Returns the error for a container that mounts a managed directory whose files are currently not on this
 * node.
 */
export function filesUnavailableError({ path }: ManagedMount): RuntimeError {
  const reason =
    'this managed directory is not available on this node now; "hypercore check" shows where its files are';
  return cannot(`mount "${path}"`, "unavailable", reason);
}

/**
 * Returns the location of a managed directory's files inside their volume, below `volumesDir`. This location
 * can be bind-mounted, whereas the managed directory's own mount is unbindable. Throws {@linkcode
 * filesUnavailableError}.
 */
export function backingVolumePart(
  managed: ManagedMount,
  { table, volumesDir }: { table: readonly HostMount[]; volumesDir: string },
): { dataPath: string; subpath: string } {
  const { live } = managed;
  const [part] = table.filter(({ device, root }) => device === live?.device && isWithin(live.root, root))
    .flatMap(({ path, root }) =>
      volumePart(posix.join(path, posix.relative(root, live!.root)), volumesDir) ?? []
    );
  if (part === undefined) throw filesUnavailableError(managed);
  return part;
}
