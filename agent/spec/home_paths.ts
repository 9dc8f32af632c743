/** Small read-only paths of a project, which are real paths at its home and copies on other nodes. See `Mount.home`. */

import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { invalid } from "./invalid.ts";

/** Returns the name of the node on which a workload reads real paths instead of their copies; undefined if it has no such paths. */
export function preferredHome({ mounts }: Pick<VmSpawnRequest, "mounts">): string | undefined {
  return mounts.find(({ home }) => home !== "")?.home;
}

/** Returns a request with either the real path or the copy for each such mount, as a node runs it. Throws `invalid` if one has no copy. */
export function asRunOn(request: VmSpawnRequest, nodeName: string): VmSpawnRequest {
  const twofold = request.mounts.filter(({ home }) => home !== "");
  if (twofold.length === 0) return request;
  for (const { type, readOnly, target } of twofold) {
    if (type === "bind" && readOnly && request.files.some((file) => file.target === target)) continue;
    throw invalid("mounts", target, "only a read-only bind mount with a file at the same target has a home");
  }
  const real = twofold.filter(({ home }) => home === nodeName);
  return {
    ...request,
    mounts: request.mounts.filter((mount) => mount.home === "" || real.includes(mount))
      .map((mount) => ({ ...mount, home: "" })),
    files: request.files.filter(({ target }) => !real.some((mount) => mount.target === target)),
  };
}
