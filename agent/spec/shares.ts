import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { adviseNodeLost } from "./advice.ts";

type Mounting = Pick<VmSpawnRequest, "mounts">;

/** Returns the addresses of the network shares that a workload mounts, such as `nfs://10.0.0.5/media`. */
export function mountedShares({ mounts }: Mounting): string[] {
  return [...new Set(mounts.flatMap(({ type, source }) => type === "share" ? source : []))];
}

/**
 * Returns the shares that a workload writes to, except those in `shared_folders`. A file server does not reject
 * an old writer, so a replacement for the workload must not start until the workload is known to have stopped.
 */
export function exclusiveShares({ mounts }: Mounting): string[] {
  return mountedShares({ mounts: mounts.filter(({ readOnly, pinned }) => !readOnly && pinned !== false) });
}

/** Whether two workloads have one of their {@linkcode exclusiveShares} in common. */
export function writeSameShare(a: Mounting, b: Mounting): boolean {
  return exclusiveShares(a).some((share) => exclusiveShares(b).includes(share));
}

/**
 * Whether a workload is a replica that writes to a network share, and that could be replaced by a replica on
 * another node.
 */
export function isMovableWriter(request: Pick<VmSpawnRequest, "mounts" | "replica">): boolean {
  return request.replica?.isGlobal === false && exclusiveShares(request).length > 0;
}

/**
 * Returns why an unreachable node keeps a replica that writes to a share from starting, with the remedy.
 * `workloads` is absent if the node's workloads are unknown.
 */
export function absentWriterReason({ name, workloads }: { name: string; workloads?: unknown }): string {
  const cause = workloads === undefined
    ? `it is unknown whether it writes to its share on the unreachable node "${name}"`
    : `it may still be writing to its share on the unreachable node "${name}"`;
  return `${cause}; start that node or, if it is off for good, ${adviseNodeLost(name)}`;
}
