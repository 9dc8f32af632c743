import type { MessageInitShape } from "@bufbuild/protobuf";
import type { ReadLogsResponseSchema } from "../../../proto/gen/hypercore/v1/log_pb.ts";
import type { ContainerEngine } from "../../../runtime/engine.ts";
import type { Changes } from "../../../runtime/lib/changes.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { EnrolledNodes } from "../../cluster/members/enrolled_nodes.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { ScheduleNames } from "../../cluster/state/scheduled_runs.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import type { Proxy } from "../../proxy/mod.ts";
import type { LogSearch } from "../../calls/log_search.ts";
import type { LocalWorkloads } from "../../calls/workload_service.ts";

export interface LogsOptions {
  nodeId: string;
  core: Pick<
    ClusterCore,
    "nodes" | "nodeName" | "lifeOf" | "replicas" | "find" | "list" | "isStopped" | "reads"
  >;
  /** Reports the changes of `core`, `apps` and `schedules`. */
  changes: Pick<Changes, "listen">;
  enrolled: Pick<EnrolledNodes, "everyone" | "isDenied">;
  network: Pick<PeerNetwork, "client">;
  engine: Pick<ContainerEngine, "logs" | "listLogs" | "removeLogs">;
  manager: Pick<WorkloadManager, "watch">;
  apps: Pick<AppStore, "names" | "record" | "revisions" | "rollout" | "releases" | "idsOf" | "watch">;
  proxy: Pick<Proxy, "takeRequestLog">;
  schedules: ScheduleNames & {
    ofServices(): { id: string; request: { name: string }; isStopped?: boolean }[];
  };
  search: Pick<LogSearch, "locate">;
  local: Pick<LocalWorkloads, "streamLogs">;
  log: Log;
}

/** A response of `LogService.Read`. */
export type LogEvent = NonNullable<MessageInitShape<typeof ReadLogsResponseSchema>["event"]>;

/** Identifies the log of a workload on one node. */
export interface LogSource {
  id: string;
  nodeId: string;
  /** The name with which the log's lines are labeled in responses. */
  name: string;
}

/** The log of one container. Times are milliseconds since the epoch, by its node's clock. */
export interface ListedLog extends LogSource {
  createdMs: number;
  /** When the container was removed. Absent while it exists. */
  removedMs?: number;
}

/** The part of a log to read; see `StreamLogsRequest`. */
export interface LogRange {
  tail?: number;
  after?: string;
  sinceMs?: bigint;
  untilMs?: bigint;
}

/**
 * A node whose logs could not be read, with the reason and the affected replicas. See the protobuf message
 * `MissingLogs`.
 */
export interface Missing {
  node: string;
  reason: string;
  names: string[];
}
