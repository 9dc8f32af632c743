import { create } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import {
  type ReadStatsResponse,
  ReadStatsResponseSchema,
  StatsService,
  WorkloadStatsSchema,
} from "../../proto/gen/hypercore/v1/stats_pb.ts";
import type { ContainerEngine } from "../../runtime/engine.ts";
import type { ClusterView } from "../cluster/state/cluster_view.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { PeerNetwork } from "../cluster/peer/mod.ts";
import type { WorkloadManager } from "../workloads/manager.ts";
import { listedName } from "../spec/replica_name.ts";
import { askNodes } from "../rpc/ask_nodes.ts";

type Stats = ServiceImpl<typeof StatsService>;

export interface LocalStatsOptions {
  nodeName: string;
  manager: Pick<WorkloadManager, "list">;
  engine: Pick<ContainerEngine, "usage">;
}

/** Returns the stats service for calls from other nodes. Each call measures this node's running workloads. */
export function localStats({ nodeName, manager, engine }: LocalStatsOptions): Stats {
  return {
    async read({ ids }) {
      const running = manager.list().flatMap(({ id, spec, phase, container, memoryShareBytes }) =>
        phase === "running" && container !== undefined && (ids.length === 0 || ids.includes(id))
          ? [{ id, spec, memoryShareBytes, pid: container.pid }]
          : []
      );
      const usage = await engine.usage(running);
      const workloads = running.flatMap(({ id, spec, memoryShareBytes }) => {
        const used = usage.get(id);
        if (used === undefined) return [];
        return [create(WorkloadStatsSchema, {
          id,
          name: listedName(spec),
          node: nodeName,
          clockUs: BigInt(used.clockUs),
          cpuUs: BigInt(used.cpuUs),
          memoryBytes: BigInt(used.memoryBytes),
          memoryLimitBytes: BigInt(memoryShareBytes ?? spec.memoryBytes),
          networkInBytes: BigInt(used.networkInBytes),
          networkOutBytes: BigInt(used.networkOutBytes),
          diskReadBytes: BigInt(used.diskReadBytes),
          diskWrittenBytes: BigInt(used.diskWrittenBytes),
          pids: used.pids,
        })];
      });
      return create(ReadStatsResponseSchema, { workloads });
    },
  };
}

export interface ClusterStatsOptions {
  local: Stats;
  core: Pick<ClusterCore, "nodes">;
  view: Pick<ClusterView, "find">;
  network: Pick<PeerNetwork, "client">;
}

/**
 * Returns the stats service for clients. It sends one call to each node that runs requested workloads, and merges the responses.
 */
export function clusterStats({ local, core, view, network }: ClusterStatsOptions): Stats {
  return {
    async read(request, context) {
      const { signal } = context;
      const wanted = request.ids.map((id) => view.find(id));
      const ids = wanted.map(({ workload }) => workload.id);
      const response = create(ReadStatsResponseSchema);
      response.missing = await askNodes(core, {
        isWanted: ({ id }) => wanted.length === 0 || wanted.some(({ nodeId }) => nodeId === id),
        async ask({ id, isSelf }) {
          const answer = isSelf
            ? await local.read({ ...request, ids }, context)
            : await network.client(StatsService, id).read({ ids }, { signal });
          response.workloads.push(...(answer as ReadStatsResponse).workloads);
        },
        signal,
      });
      for (const { isLive, nodeName } of wanted) {
        if (!isLive) response.missing[nodeName] = "it is unreachable";
      }
      return response;
    },
  };
}
