/** The folders that applications have in place on this machine, as other containers that mount their paths meet them. */

import { posix } from "node:path";
import { RuntimeError } from "../lib/errors.ts";
import { type HostMount, isFailingMount, readMountTable } from "./mount_table.ts";
import { isSystemPath, isWithin, volumePart } from "./names.ts";

/** A folder in place. */
export interface PlaceMount {
  path: string;
  /** The mount of the live files; absent while they are away. */
  cover?: HostMount;
}

/** Returns the folders in place in a mount table. Touches none of them. */
export function placeMounts(table = readMountTable()): PlaceMount[] {
  return table.filter(isFailingMount).map(({ id, path }) => ({
    path,
    cover: table.find(({ parentId }) => parentId === id),
  }));
}

/** Reports whether a bind mount of the real path `source` needs the files of a place. One of all of `/` only watches the machine. */
export function needsPlace(source: string, { path }: Pick<PlaceMount, "path">): boolean {
  return !isSystemPath(source) && (isWithin(source, path) || isWithin(path, source));
}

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
