/** Tells whether a mounted path has the outdated original of a volume. Without I/O. */

import { posix } from "node:path";
import type { AppFolders } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Location } from "../../../../proto/gen/hypercore/v1/origin_pb.ts";
import { isWithin } from "../../../spec/mounts.ts";
import { isSamePart, partAround, type VolumePart } from "../../../spec/volume_parts.ts";

/** A location. One with neither node nor host can be on any machine. */
export type Place = Pick<Location, "path"> & Partial<Omit<Location, "$typeName">>;

/** A place whose current data is in a volume. */
export interface Claim extends Place, VolumePart {
  application: string;
  /** Relative paths in it that the volume does not have. */
  excluded: string[];
}

/** Returns the places that an application's complete volumes have replaced. */
export function claimsOf(application: string, { origins, volumes, outdated }: AppFolders): Claim[] {
  const excludedFrom = (outer: string, part: VolumePart) =>
    volumes.filter((each) => !isSamePart(partAround(each), part) && isWithin(each.path, outer))
      .map(({ path }) => posix.relative(outer, path));
  const mounted = volumes.filter(({ volume }) => volume !== "").map((folder) => {
    const { path } = folder;
    const part = partAround(folder);
    const node = folder.node || origins.find((each) => isSamePart(each, part))?.locations[0]?.node;
    return { application, ...part, path, node, excluded: excludedFrom(path, part) };
  });
  const real = origins.filter(({ isIncomplete }) => !isIncomplete).flatMap((origin) => {
    const { volume, subpath, locations } = origin;
    const excluded = mounted.find((each) => isSamePart(each, origin))?.excluded ?? [];
    return locations.map((place) => ({ ...place, application, volume, subpath, excluded }));
  });
  return [...mounted, ...real].filter(({ volume }) => !Object.hasOwn(outdated, volume));
}

/**
 * Returns how many levels a place lies below a claim: zero for the same path, and -1 for one around it. Undefined if they have no files
 * in common. `application` is the one that mounts it; its checkouts all stand for one project.
 */
export function depthIn(claim: Claim, place: Place & { application?: string }): number | undefined {
  if (claim.fileId && claim.fileId === place.fileId && claim.host === place.host) return 0;
  const isSameProject = claim.application === place.application && claim.projectPath && place.projectPath;
  if (!isSameProject && (claim.path === "" || !isSameMachine(claim, place))) return undefined;
  const [outer, path] = [claim, place].map((each) =>
    isSameProject ? inProject(each.projectPath!) : each.path
  );
  if (!isWithin(path, outer)) return isWithin(outer, path) ? -1 : undefined;
  if (claim.excluded.some((each) => isWithin(path, posix.join(outer, each)))) return undefined;
  return path.split("/").length - outer.split("/").length;
}

function isSameMachine(a: Place, b: Place): boolean {
  if (a.host && b.host) return a.host === b.host;
  if (a.node && b.node) return a.node === b.node;
  return [a, b].some(({ node, host }) => !node && !host);
}

/** Returns an absolute path in a made-up folder, which is deep enough for paths that begin with `..`. */
function inProject(path: string): string {
  return posix.resolve("/\0".repeat(32), path);
}
