/** Resolves a path that a user gives, inside a workload or a volume, to the volume that contains it. */

import { posix } from "node:path";
import type { WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { isWithin } from "../../../runtime/lib/paths.ts";
import { anonymousName } from "../../../runtime/volumes/generated_names.ts";
import { nearest } from "../../spec/directory_volumes.ts";

/** Maximum length of a path in a request, as in Linux. */
const MAX_PATH_LENGTH = 4_096;

/** A file or directory in a volume. */
export interface VolumePath {
  /** Name or id of the volume. */
  volume: string;
  /** Absolute path in the volume. */
  path: string;
  /** Paths in the workload at which other volumes are mounted inside the directory. */
  innerMounts: string[];
}

/**
 * Functions that look up a workload or a volume anywhere in the cluster, to resolve the SOURCE in
 * `SOURCE:PATH`.
 */
export interface Sources {
  /** Throws `not-found` or `invalid` if there is no such workload or service. */
  findWorkload(name: string): Pick<WorkloadState, "id" | "sourceRequest">;
  /**
   * Returns whether a volume has this name or id. Includes removed volumes that still have backups on nodes.
   */
  isVolume(nameOrId: string): boolean;
}

/**
 * Resolves `SOURCE:PATH` to a path in a volume. If SOURCE names both a workload and a volume, the workload is
 * used if it has a volume at the path. An unknown name is treated as a volume, because offsite backups may
 * still have it. Throws `invalid`, or `not-found` if a workload's path is not in any volume.
 */
export function findVolumePath(given: { source: string; path: string }, sources: Sources): VolumePath {
  const { source } = given;
  const refuse = (code: RuntimeError["code"], reason: string) =>
    cannot(`find "${`${source}:${given.path}`.slice(0, 256)}" in a backup`, code, reason);
  if (!given.path.startsWith("/") || given.path.includes("\0") || given.path.length > MAX_PATH_LENGTH) {
    throw refuse("invalid", `the path must be absolute, with at most ${MAX_PATH_LENGTH} characters`);
  }
  const path = posix.resolve(given.path);
  const inVolume = { volume: source, path, innerMounts: [] };
  const workload = workloadNamed(source, sources);
  if (workload === undefined) return inVolume;
  // Also consider the volumes that the workload's image declares. A replica's spawn request lists these
  // volumes, but a standalone workload's request does not.
  const declared = pathsTo(path)
    .map((target) => ({ type: "volume", source: anonymousName(workload.id, target), target, subpath: "" }))
    .filter((mount) => sources.isVolume(mount.source));
  const mounts = [...workload.sourceRequest?.mounts ?? [], ...declared].map((each) => ({
    ...each,
    path: each.target,
  }));
  const targets = mounts.filter(({ type }) => type === "volume").map(({ target }) => target);
  const mount = nearest(path, mounts);
  if (mount?.type === "volume") {
    return {
      volume: mount.source,
      path: posix.join("/", mount.subpath, posix.relative(mount.target, path)),
      innerMounts: targets.filter((target) => target !== path && isWithin(target, path)),
    };
  }
  if (sources.isVolume(source)) return inVolume;
  const others = targets.length === 0 ? "" : `; ${source} has volumes at ${targets.join(", ")}`;
  throw refuse("not-found", `only volumes are backed up, and this path is not in a volume${others}`);
}

function workloadNamed(name: string, sources: Sources): ReturnType<Sources["findWorkload"]> | undefined {
  try {
    const workload = sources.findWorkload(name);
    // Check whether the name matched only as a prefix of the workload's id. In that case, a volume with this
    // name, such as "db", takes precedence.
    const isPrefix = workload.id.startsWith(name) && workload.sourceRequest?.name !== name;
    return isPrefix && sources.isVolume(name) ? undefined : workload;
  } catch (error) {
    // A name with a slash cannot be a volume, so report the failed workload lookup.
    if (!(error instanceof RuntimeError) || name.includes("/")) throw error;
    return undefined;
  }
}

/** Returns a path and its parent directories, excluding the root. */
function pathsTo(path: string): string[] {
  return path === "/" ? [] : [path, ...pathsTo(posix.dirname(path))];
}
