/**
 * Handles small read-only project paths, which are bind mounts on the home node and copies on other nodes.
 * See `Mount.home`.
 */

import type { Mount, VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { isPinned } from "../directories.ts";
import { invalid } from "../invalid.ts";

/**
 * Returns the name of the home node, on which a workload gets bind mounts instead of copies of its small
 * read-only paths. Returns undefined if it has no such paths.
 */
export function preferredHome({ mounts }: Pick<VmSpawnRequest, "mounts">): string | undefined {
  return mounts.find(hasCopy)?.home;
}

/**
 * Returns a request as the node `nodeName` runs it: each mount that has a fallback copy becomes either the
 * bind mount or the copy. Throws `invalid` if the copy is missing.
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
  const real = twofold.filter(({ home }) => home === nodeName);
  return {
    ...request,
    mounts: request.mounts.filter((mount) => !hasCopy(mount) || real.includes(mount))
      .map((mount) => hasCopy(mount) ? { ...mount, home: "" } : mount),
    files: request.files.filter(({ target }) => !real.some((mount) => mount.target === target)),
  };
}

/** Returns a request that uses the fallback copies instead of their bind mounts, on every node. */
export function awayFromHome(request: VmSpawnRequest): VmSpawnRequest {
  return { ...request, mounts: request.mounts.filter((mount) => !hasCopy(mount)) };
}

function hasCopy(mount: Mount): boolean {
  return mount.home !== "" && !isPinned(mount);
}
