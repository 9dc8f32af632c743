/** The folders that applications have in place on this machine, as other containers that mount their paths meet them. */

import { posix } from "node:path";
import { RuntimeError } from "../lib/errors.ts";
import { type HostMount, type PlaceMount } from "./mount_table.ts";
import { isWithin, volumePart } from "./names.ts";

/** Returns why a container with a mount that needs a place cannot run. */
export function awayError({ path }: PlaceMount): RuntimeError {
  const reason = 'its files are away from this node; "hypercore check" says when they return';
  return new RuntimeError("unavailable", `Cannot mount "${path}": ${reason}`);
}

/** Returns where the live files of a place are in `volumesDir`. Unlike its cover, that path can be bound. Throws {@linkcode awayError}. */
export function partBehind(
  place: PlaceMount,
  { table, volumesDir }: { table: readonly HostMount[]; volumesDir: string },
): { dataPath: string; subpath: string } {
  const { cover } = place;
  const [part] = table.filter(({ device, root }) => device === cover?.device && isWithin(cover.root, root))
    .flatMap(({ path, root }) =>
      volumePart(posix.join(path, posix.relative(root, cover!.root)), volumesDir) ?? []
    );
  if (part === undefined) throw awayError(place);
  return part;
}
