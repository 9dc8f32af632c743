import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { isSystemPath } from "../../../runtime/volumes/names.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import { askNodes } from "../../rpc/ask_nodes.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { CALL_WAIT_MS } from "./offers.ts";

export interface SurveyContext {
  core: Pick<ClusterCore, "nodes">;
  manager: Pick<WorkloadManager, "findSources">;
  network: Pick<PeerNetwork, "peer">;
}

/** Returns the bind mount sources that a node would create for a workload if they did not exist. */
export function creatableSources({ mounts }: VmSpawnRequest): string[] {
  return mounts.filter(({ createSource, source }) => createSource && !isSystemPath(source)).map((
    { source },
  ) => source);
}

/**
 * Returns the nodes in `nodeIds` on which the most of these paths exist, so that a workload does not start
 * with a new, empty directory while another node has the files. A node that does not respond counts as having
 * none.
 */
export async function nodesWithSources(
  { core, manager, network }: SurveyContext,
  { paths, application, nodeIds, signal = new AbortController().signal }: {
    paths: string[];
    application: string | undefined;
    nodeIds: readonly string[];
    signal?: AbortSignal;
  },
): Promise<string[]> {
  const counts = new Map(nodeIds.map((id) => [id, 0]));
  await askNodes(core, {
    isWanted: ({ id }) => counts.has(id),
    async ask({ id, isSelf }) {
      const found = isSelf
        ? await manager.findSources(paths, application)
        : (await network.peer(id).findSources({ paths, application }, { signal, timeoutMs: CALL_WAIT_MS }))
          .paths;
      counts.set(id, found.length);
    },
    signal,
  });
  const most = Math.max(...counts.values());
  return nodeIds.filter((id) => counts.get(id) === most);
}
