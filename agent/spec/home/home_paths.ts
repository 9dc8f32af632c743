/** Small read-only paths of a project, which are real paths at its home and copies on other nodes. See `Mount.home`. */

import type { Mount, VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { isPinned } from "../directories.ts";
import { invalid } from "../invalid.ts";

/** Returns the name of the node on which a workload reads real paths instead of their copies; undefined if it has no such paths. */
export function preferredHome({ mounts }: Pick<VmSpawnRequest, "mounts">): string | undefined {
  return mounts.find(hasCopy)?.home;
}

/** Returns a request with either the real path or the copy for each such mount, as a node runs it. Throws `invalid` if one has no copy. */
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

/** Returns a request that has the copies on every node. */
export function awayFromHome(request: VmSpawnRequest): VmSpawnRequest {
  return { ...request, mounts: request.mounts.filter((mount) => !hasCopy(mount)) };
}

function hasCopy(mount: Mount): boolean {
  return mount.home !== "" && !isPinned(mount);
}
