import type { WorkloadState } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { requestedVolumes } from "../../../spec/mounts.ts";
import type { Condition } from "./conditions.ts";

/**
 * Why a workload that a live node publishes as running should not be shown as running. Affects only what
 * users see, and never triggers a failover.
 */
export interface Impairment {
  /**
   * The status to show: `stalled` if the workload's node or volume keeps it from working, `unreachable` if
   * the node's known state is outdated.
   */
  status: "stalled" | "unreachable";
  /** Explanation for users, such as `its node "n1" cannot write to its disk`. */
  reason: string;
}

/** The facts about a live node that can impair its workloads. */
export interface NodeFacts {
  name: string;
  conditions: readonly Condition[];
  /** Whether the local copy of the node's state may be far out of date. */
  isOutdated: boolean;
}

/**
 * Returns why a workload on a live node does not really work although its published status says so. Returns
 * undefined if that status is accurate.
 */
export function impairmentOf(workload: WorkloadState, node: NodeFacts): Impairment | undefined {
  const { status, stall, givenUp, mirrored, sourceRequest: request } = workload;
  if (status !== "running") return undefined;
  if (node.isOutdated) {
    return {
      status: "unreachable",
      reason: `its node "${node.name}" responds, but has not reported its current state yet`,
    };
  }
  // If the node cannot write to its disk, a workload with unmirrored volumes counts as stalled. A workload
  // with mirrored volumes counts as stalled only if a stall was reported for it.
  if (
    node.conditions.includes("disk") &&
    (stall || !mirrored && request && requestedVolumes(request).length > 0)
  ) {
    return { status: "stalled", reason: `its node "${node.name}" cannot write to its disk` };
  }
  // `givenUp` is the reason why the workload's node has evicted it. An evicted workload counts as stalled
  // only if it has mirrored volumes. One without volumes may keep serving until it is replaced.
  if (mirrored && givenUp !== "") return { status: "stalled", reason: givenUp };
  return stall && { status: "stalled", reason: stall.reason };
}
