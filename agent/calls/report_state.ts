import type { WorkloadState } from "../../proto/gen/cluster/services/api/cluster_pb.ts";

/** Returns a workload's state as clients see it. Returns the same object if there is nothing to add. */
export type ReportState = (state: WorkloadState) => WorkloadState;
