/** The folders that applications have in place on this machine, as other containers that mount their paths meet them. */

import { posix } from "node:path";
import { RuntimeError } from "../lib/errors.ts";
import {
  honorsSetuidOrDevices,
  type HostMount,
  isFailingMount,
  isHidden,
  readMountTable,
} from "./mount_table.ts";
import { isSystemPath, isWithin, volumePart } from "./names.ts";

/** A covered folder. */
export interface PlaceMount {
  path: string;
  application: string;
  /** The mount on which every access fails. */
  failing: HostMount;
  /** The mount of the live files; absent while they are away. */
  cover?: HostMount;
}

/** Returns the covered folders in a mount table, except those that a later mount hides. Touches none of them. */
export function placeMounts(table = readMountTable()): PlaceMount[] {
  return table.filter(isFailingMount).map((failing) => ({
    path: failing.path,
    application: failing.source.replace("hypercore:", ""),
    failing,
    cover: table.find((each) => each.parentId === failing.id && mayBeCover(each)),
  })).filter(({ failing, cover = failing }) => !isHidden(cover, table));
}

/** Tells a cover from a disk that was mounted on a failing mount. A volume's files are never the root of their file system. */
export function mayBeCover(mount: HostMount): boolean {
  return mount.root !== "/" && !honorsSetuidOrDevices(mount);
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
