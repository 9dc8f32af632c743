/**
 * Handles small paths of a Compose project that a service mounts read-only. On the application's home node,
 * which has the project directory, they are bind mounts. On other nodes, the service gets copies of their
 * files. See `Mount.home`.
 */

import type { Mount, VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { isPinned } from "../directories.ts";
import { invalid } from "../invalid.ts";

/**
 * Returns the name of the node that has a workload's project directory (its home node), if the workload
 * mounts small read-only paths from that directory. Otherwise returns undefined. That node bind-mounts the
 * paths, while other nodes give the workload copies of them.
 */
export function preferredHome({ mounts }: Pick<VmSpawnRequest, "mounts">): string | undefined {
  return mounts.find(hasCopy)?.home;
}

/** Returns the bind mounts that a workload has on the node `nodeName`, and of which other nodes get copies. */
export function copiedMounts({ mounts }: Pick<VmSpawnRequest, "mounts">, nodeName: string): Mount[] {
  return mounts.filter((mount) => mount.home === nodeName && hasCopy(mount));
}

/**
 * Returns a spawn request as the node `nodeName` runs it. A small read-only path of the project is in the
 * request twice: as a bind mount for the node that has the project directory, and as a copy of its files for
 * all other nodes. The result keeps only the form that applies. Throws `invalid` if the copy is missing.
 */
export function asRunOn(request: VmSpawnRequest, nodeName: string): VmSpawnRequest {
  const twofold = request.mounts.filter(hasCopy);
  if (twofold.length === 0) return request;
  for (const { type, readOnly, target } of twofold) {
    if (type === "bind" && readOnly && request.files.some((file) => file.target === target)) continue;
    throw invalid(
      "mounts",
      target,
      "in an application that has a home node, it must be pinned, or read-only with a file at the same target",
    );
  }
  const real = copiedMounts(request, nodeName);
  return {
    ...request,
    mounts: request.mounts.filter((mount) => !hasCopy(mount) || real.includes(mount))
      .map((mount) => hasCopy(mount) ? { ...mount, home: "" } : mount),
    files: request.files.filter(({ target }) => !real.some((mount) => mount.target === target)),
  };
}

/**
 * Returns the request without the bind mounts of the project's small read-only paths. The workload then uses
 * the copies of these files that the request carries, on whichever node it runs.
 */
export function awayFromHome(request: VmSpawnRequest): VmSpawnRequest {
  return { ...request, mounts: request.mounts.filter((mount) => !hasCopy(mount)) };
}

/** Returns the paths of which a service's replicas get copies, either always or away from the home node. */
export function sourcesOfCopies({ template, sentMounts }: Pick<Service, "template" | "sentMounts">): Mount[] {
  return [...template.mounts.filter(hasCopy), ...sentMounts];
}

function hasCopy(mount: Mount): boolean {
  return mount.home !== "" && !isPinned(mount);
}
