import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { namedNode, pinnedFolders } from "../spec/folders.ts";

/** Reports whether neither the node that a request names nor its folders keep it on one node. Ignores volumes. */
export function isPortable(request: VmSpawnRequest): boolean {
  return namedNode(request) === undefined && pinnedFolders(request).length === 0;
}
