/** Translates a path that a user knows, in a workload or a volume, to the volume that has it. */

import { posix } from "node:path";
import type { WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { anonymousName } from "../../../runtime/volumes/generated_names.ts";
import { isWithin } from "../../../runtime/volumes/names.ts";
import { nearest } from "../../spec/directory_volumes.ts";

/** Maximum length of a path in a request, as in Linux. */
const MAX_PATH_LENGTH = 4_096;

/** A file or folder in a volume. */
export interface VolumePath {
  /** Name or id. */
  volume: string;
  /** Absolute path in the volume. */
  path: string;
  /** Paths in the workload at which other volumes are mounted inside the folder. */
  innerMounts: string[];
}

/** What a node knows of the cluster. */
export interface Sources {
  /** Throws `not-found` or `invalid` if there is no such workload or service. */
  findWorkload(name: string): Pick<WorkloadState, "id" | "sourceRequest">;
  /** Reports whether a volume has this name or id, also a removed one with backups on nodes. */
  isVolume(nameOrId: string): boolean;
}

/**
 * Finds `SOURCE:PATH`. A name of both a workload and a volume means the workload if that has a volume at the path. An unknown name counts
 * as a volume's, which offsite backups may still have. Throws `invalid`, and `not-found` for a path of a workload that is in no volume.
 */
export function findVolumePath(given: { source: string; path: string }, sources: Sources): VolumePath {
  const { source } = given;
  const refuse = (code: RuntimeError["code"], reason: string) =>
    new RuntimeError(code, `Cannot find "${`${source}:${given.path}`.slice(0, 256)}" in a backup: ${reason}`);
  if (!given.path.startsWith("/") || given.path.includes("\0") || given.path.length > MAX_PATH_LENGTH) {
    throw refuse("invalid", `the path must be absolute, with at most ${MAX_PATH_LENGTH} characters`);
  }
  const path = posix.resolve(given.path);
  const inVolume = { volume: source, path, innerMounts: [] };
  const workload = workloadNamed(source, sources);
  if (workload === undefined) return inVolume;
  // The request of a replica has the volumes that its image declares, and that of other workloads does not.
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
    // A volume such as "db" goes before the beginning of an id.
    const isPrefix = workload.id.startsWith(name) && workload.sourceRequest?.name !== name;
    return isPrefix && sources.isVolume(name) ? undefined : workload;
  } catch (error) {
    // No volume has a slash in its name.
    if (!(error instanceof RuntimeError) || name.includes("/")) throw error;
    return undefined;
  }
}

/** Returns a path and the folders around it, without the root. */
function pathsTo(path: string): string[] {
  return path === "/" ? [] : [path, ...pathsTo(posix.dirname(path))];
}
