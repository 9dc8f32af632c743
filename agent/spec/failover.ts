import { create } from "@bufbuild/protobuf";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  type WorkloadState,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { namedNode, pinnedFolders } from "./folders.ts";
import { requestedVolumes } from "./mounts.ts";

/** Whether another node starts a workload by itself after its node has failed: how and when, or why not. */
export type FailoverDecision =
  | {
    failsOver: true;
    /** Where its data comes from. */
    data: "none" | "mirror" | "backup";
    /** Time for which the failed node is awaited, milliseconds. */
    afterMs: number;
    /** The node that a placement constraint names. Only a machine that replaces it under this name can take the workload. */
    onlyOn?: string;
  }
  | { failsOver: false } & FailoverObstacle;

/** Why a workload does not fail over. The first that applies is given. */
export type FailoverObstacle =
  /** It, or a workload of its group, has data in a folder of the node, which no mirror or backup contains. */
  | { reason: "pinned-folder"; folder: string }
  /** It has completed, has failed for good, or is being removed. */
  | { reason: "ended" }
  | { reason: "stopped" }
  | { reason: "global-service" }
  | { reason: "named-node"; node: string }
  | { reason: "restart-no" }
  /** Its volumes are not mirrored, and it has no `restore-after`. `node lost` can restore their backups. */
  | { reason: "manual-restore" }
  /** It belongs to no application, and the agents lack `--respawn-on-node-failure`. */
  | { reason: "respawn-off" };

/** What counts besides a workload's request. */
export interface FailoverFacts {
  /** Whether it has volumes, and all are mirrored. */
  isMirrored: boolean;
  /** By default, whether the request names any. A template lacks those that its image declares. */
  hasVolumes?: boolean;
  /** Its published status; by default it runs. */
  status?: string;
  /** Requests of the workloads with which it shares volumes. */
  group?: readonly Pick<VmSpawnRequest, "mounts">[];
  /** Whether workloads outside applications are rescheduled; true by default. */
  respawns?: boolean;
}

/**
 * Decides whether a workload fails over. The rescheduler, the controller of applications, leases, shutdowns, spare images and `check`
 * all ask here. Whether the failover then succeeds depends on the cluster: it takes a majority, a node with room, and a mirror in sync
 * or a backup. See docs/decisions/one-failover-rule.md.
 */
export function decideFailover(request: VmSpawnRequest, facts: FailoverFacts): FailoverDecision {
  const { isMirrored, status = "running", group = [], respawns = true } = facts;
  const { hasVolumes = requestedVolumes(request).length > 0 } = facts;
  const [folder] = [request, ...group].flatMap(pinnedFolders);
  if (folder !== undefined) return { failsOver: false, reason: "pinned-folder", folder };
  if (["completed", "failed", "stopping"].includes(status)) return { failsOver: false, reason: "ended" };
  if (status === "stopped") return { failsOver: false, reason: "stopped" };
  if (request.replica?.isGlobal) return { failsOver: false, reason: "global-service" };
  if (request.node !== "") return { failsOver: false, reason: "named-node", node: request.node };
  if (request.restart === "no") return { failsOver: false, reason: "restart-no" };
  const data = !hasVolumes ? "none" : isMirrored ? "mirror" : "backup";
  const afterMs = data === "backup" ? (request.backup?.restoreAfterSeconds ?? 0) * 1000 : 0;
  if (data === "backup" && afterMs === 0) return { failsOver: false, reason: "manual-restore" };
  if (request.replica === undefined && !respawns) return { failsOver: false, reason: "respawn-off" };
  const onlyOn = namedNode(request);
  return { failsOver: true, data, afterMs, ...onlyOn !== undefined && { onlyOn } };
}

/**
 * Reports whether a workload with volumes may run only with a lease on them. What ties it to its node does not count: `node lost` takes
 * the volumes all the same, and the end of the lease is also what frees a mirrored volume that waits without an agent.
 */
export function needsLease(
  { restart, backup }: VmSpawnRequest,
  { isMirrored }: Pick<FailoverFacts, "isMirrored">,
): boolean {
  return decideFailover(create(VmSpawnRequestSchema, { restart, backup }), { isMirrored, hasVolumes: true })
    .failsOver;
}

/** Like {@linkcode decideFailover}, for a workload as its node publishes it. */
export function failoverOf(
  { sourceRequest = create(VmSpawnRequestSchema), mirrored, status }: WorkloadState,
  facts: Partial<FailoverFacts> = {},
): FailoverDecision {
  return decideFailover(sourceRequest, { isMirrored: mirrored, status, ...facts });
}
