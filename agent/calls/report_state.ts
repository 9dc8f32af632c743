import type { WorkloadState } from "../../proto/gen/cluster/services/api/cluster_pb.ts";

/** Returns a workload's state as clients see it. Does not modify the given state. */
export type ReportState = (state: WorkloadState) => WorkloadState;
