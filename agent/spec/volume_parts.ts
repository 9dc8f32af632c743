/**
 * Where the files of a converted path are. Paths of one group of services share a volume, in which each has a folder; any other has a
 * volume to itself. See docs/explanations/compose.md.
 */

import { posix } from "node:path";
import type { Mount, VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { namePart } from "../../runtime/volumes/generated_names.ts";

/** The place of a folder's files, or of the folder around a single file. */
export interface VolumePart {
  volume: string;
  /** Name of a folder in a shared volume; empty for all of any other volume. */
  subpath: string;
}

type Mounted = Pick<Mount, "source" | "subpath">;

/** Returns the name of a shared volume, such as `blog.web--files`. `count` numbers those of one service, from 1. */
export function sharedVolumeName(
  { application, service, count }: { application: string; service: string; count: number },
): string {
  return `${application}.${namePart(service).slice(0, 40)}--files${count > 1 ? count : ""}`;
}

/** Reports whether a name is a {@linkcode sharedVolumeName}. */
export function isSharedVolume(name: string): boolean {
  return /^[a-z0-9-]+\.[\w-]+--files\d*$/.test(name);
}

/** Reports whether a text can be the `subpath` of a part in a shared volume. */
export function isPartFolder(text: string): boolean {
  return /^[\w-][\w.-]{0,127}$/.test(text);
}

/** Returns the part in which the source of a volume's mount lies. */
export function partOf({ source, subpath }: Mounted): VolumePart {
  return partAround({ volume: source, subpath });
}

/** Returns the part that contains any path of a volume. */
export function partAround({ volume, subpath = "" }: { volume: string; subpath?: string }): VolumePart {
  return { volume, subpath: isSharedVolume(volume) ? subpath.split("/")[0] : "" };
}

/** Returns the source of a mount relative to its part; empty for all of that. */
export function pathInPart(mount: Mounted): string {
  return posix.relative(`/${partOf(mount).subpath}`, `/${mount.subpath}`);
}

/** Returns `VOLUME` or `VOLUME/SUBPATH`. */
export function partName({ volume, subpath }: VolumePart): string {
  return subpath === "" ? volume : `${volume}/${subpath}`;
}

export function isSamePart(a: VolumePart, b: VolumePart): boolean {
  return a.volume === b.volume && a.subpath === b.subpath;
}

/** Reports whether a mount has a part, or something in it. */
export function isInPart(mount: Mounted, part: VolumePart): boolean {
  return isSamePart(partOf(mount), part);
}

/** Reports whether a workload mounts a part, or something in it. */
export function mountsPart({ mounts }: Pick<VmSpawnRequest, "mounts">, part: VolumePart): boolean {
  return mounts.some((mount) => isInPart(mount, part));
}
