/** The folders that applications have covered on this machine, as other containers that mount their paths meet them. */

import { posix } from "node:path";
import { RuntimeError } from "../lib/errors.ts";
import { type HostMount, type MountedCover } from "./mount_table.ts";
import { isWithin, volumePart } from "./names.ts";

/** Returns why a container with a mount that needs a cover cannot run. */
export function awayError({ path }: MountedCover): RuntimeError {
  const reason =
    'this managed directory is not available on this node now; "hypercore check" shows where its files are';
  return new RuntimeError("unavailable", `Cannot mount "${path}": ${reason}`);
}

/** Returns where the live files of a cover are in `volumesDir`. Unlike its live mount, that path can be bound. Throws {@linkcode awayError}. */
export function partBehind(
  cover: MountedCover,
  { table, volumesDir }: { table: readonly HostMount[]; volumesDir: string },
): { dataPath: string; subpath: string } {
  const { live } = cover;
  const [part] = table.filter(({ device, root }) => device === live?.device && isWithin(live.root, root))
    .flatMap(({ path, root }) =>
      volumePart(posix.join(path, posix.relative(root, live!.root)), volumesDir) ?? []
    );
  if (part === undefined) throw awayError(cover);
  return part;
}
