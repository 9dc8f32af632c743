import type { WorkloadState } from "../../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { requestedVolumes } from "../../../../spec/mounts.ts";
import type { Condition } from "./conditions.ts";

/** Why a workload that a live node has published as running must not be reported so. Only reports use it, and no failover. */
export interface Impairment {
  /** What lists show: `stalled` if its node or volume keeps it from working, `unreachable` if its state is outdated. */
  status: "stalled" | "unreachable";
  /** A clause about the workload. */
  reason: string;
}

/** What is known of a live node. */
export interface NodeFacts {
  name: string;
  conditions: readonly Condition[];
  /** Whether its known state may be long out of date. */
  isOutdated: boolean;
}

/** Returns the impairment of a workload on a live node; undefined if its published status is the whole truth. */
export function impairmentOf(workload: WorkloadState, node: NodeFacts): Impairment | undefined {
  const { status, stall, givenUp, mirrored, sourceRequest: request } = workload;
  if (status !== "running") return undefined;
  if (node.isOutdated) {
    return {
      status: "unreachable",
      reason: `its node "${node.name}" responds, but has not reported its current state yet`,
    };
  }
  // A mirrored volume shows by its heartbeats whether the disk's failure affects it.
  if (
    node.conditions.includes("disk") &&
    (stall || !mirrored && request && requestedVolumes(request).length > 0)
  ) {
    return { status: "stalled", reason: `its node "${node.name}" cannot write to its disk` };
  }
  // Without volumes, a workload that its node has given up may serve until it is replaced.
  if (mirrored && givenUp !== "") return { status: "stalled", reason: givenUp };
  return stall && { status: "stalled", reason: stall.reason };
}
