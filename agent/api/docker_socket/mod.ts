/**
 * Serves a read-only subset of the Docker Engine API to the services that mount Docker's socket. It shows the
 * whole cluster. containers.ts decides what is listed, events.ts derives events from the changes of that
 * list, and api.ts has the endpoints. runtime/volumes/docker_sockets.ts owns the sockets. See
 * docs/reference/compose.md.
 */

import { create } from "@bufbuild/protobuf";
import { createContextValues, type HandlerContext, type ServiceImpl } from "@connectrpc/connect";
import { ReadLogsRequestSchema } from "../../../proto/gen/hypercore/v1/log_pb.ts";
import {
  ReadStatsRequestSchema,
  type StatsService,
  WorkloadStatsSchema,
} from "../../../proto/gen/hypercore/v1/stats_pb.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import type { Changes } from "../../../runtime/lib/changes.ts";
import type { ClusterSubsystem } from "../../cluster/mod.ts";
import { CLIENT } from "../../rpc/principal.ts";
import { DOCKER_SOCKET } from "../../spec/grants.ts";
import { joinedWorkload } from "../../spec/namespaces.ts";
import { owningApplication } from "../../spec/replica_name.ts";
import type { NodeContext } from "../../subsystem.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import { readLogs } from "../../operations/logs/mod.ts";
import type { LogsOptions } from "../../operations/logs/types.ts";
import { dockerApi, type DockerApiOptions, requestListener } from "./api.ts";
import { Containers, type ContainersOptions } from "./containers.ts";
import { ContainerWatch } from "./events.ts";

export interface DockerSocketOptions extends ContainersOptions {
  apps: ContainersOptions["apps"] & Pick<AppStore, "directories">;
  /** Reports the changes of the containers and of the grants. */
  changes: Pick<Changes, "listen">;
  node: Omit<DockerApiOptions["node"], "memoryBytes">;
  engine: Pick<ContainerEngine, "dockerSockets" | "memory">;
  manager: Pick<WorkloadManager, "find">;
  logs: LogsOptions;
  stats: ServiceImpl<typeof StatsService>;
}

/**
 * Opens the emulated Docker socket. Requests wait until this node has the states of the other nodes, because
 * a proxy such as Traefik would drop the routes to containers that are missing from an incomplete list.
 */
export function openDockerSocket(
  { config, nodeId, version, stack }: NodeContext,
  { engine, discovery, logs, cluster, workloads, desired, calls }:
    & Pick<DockerSocketOptions, "engine" | "discovery" | "logs">
    & {
      cluster: ClusterSubsystem;
      workloads: Pick<DockerSocketOptions, "manager">;
      desired: Pick<DockerSocketOptions, "apps">;
      calls: Pick<DockerSocketOptions, "stats">;
    },
): void {
  const options: DockerSocketOptions = {
    node: { id: nodeId, name: config.nodeName, version },
    core: cluster.core,
    changes: cluster.changes,
    labels: cluster.labels,
    apps: desired.apps,
    discovery,
    engine,
    manager: workloads.manager,
    logs,
    stats: calls.stats,
  };
  const containers = new Containers(options);
  stack.add({
    start() {
      engine.dockerSockets.serve((id) =>
        requestListener(dockerApi(clientOptions(id, { ...options, containers })))
      );
    },
  });
}

/** Returns the options of the emulated Docker API for one client, the local workload with this id. */
function clientOptions(
  id: string,
  options: DockerSocketOptions & { containers: Containers },
): DockerApiOptions {
  const { containers, manager, apps, engine, stats } = options;
  const request = () => manager.find(id)?.record.request;
  const networks = () => {
    const own = request();
    const owner = own && manager.find(joinedWorkload(own) ?? id);
    return owner?.record.request.networks ?? [];
  };
  // Give each container that uses the Docker socket its own client name. Log streams are limited per client
  // name, so one container cannot use up all log streams of a node.
  const principal = { name: `docker-socket-${id}`, role: "operate" } as const;
  const values = createContextValues().set(CLIENT, { principal, host: "" });
  const contextOf = (signal: AbortSignal) =>
    ({ values, signal, requestHeader: new Headers() }) as HandlerContext;
  return {
    node: { ...options.node, memoryBytes: engine.memory.totalBytes() },
    watch: new ContainerWatch(() => containers.list({ networks: networks() }), options.changes),
    isGranted() {
      const own = request();
      return own !== undefined && apps.directories.isGranted(owningApplication(own) ?? "", DOCKER_SOCKET);
    },
    onWrite: () => manager.find(id)?.noteSocketWrite(),
    readLogs({ logName }, { follow, tail, sinceMs, untilMs, signal }) {
      const times = {
        ...sinceMs && { sinceMs: BigInt(sinceMs) },
        ...untilMs && { untilMs: BigInt(untilMs) },
      };
      const query = create(ReadLogsRequestSchema, { names: [logName], follow, tail, ...times });
      return readLogs(query, contextOf(signal), options.logs);
    },
    async measure(workloadId, signal) {
      const read = async (ids: string[]) =>
        await stats.read(create(ReadStatsRequestSchema, { ids }), contextOf(signal));
      // The statistics cannot be read if the workload was just removed. Report all counters as zero in that
      // case.
      const response = workloadId === undefined ? undefined : await read([workloadId]).catch(() => undefined);
      return { ...create(WorkloadStatsSchema, response?.workloads?.at(0)), atMs: Date.now() };
    },
  };
}
