import type { ClusterCore } from "../core/cluster_core.ts";
import type { ListedInstance } from "../core/reads.ts";

/** Looks up schedules or pools. Implemented by `ScheduleRecords` and `PoolRecords`. */
export interface ScheduleNames {
  find(idOrName: string): { id: string } | undefined;
}

/** Returns the runs of a schedule that have not been removed, oldest first. */
export function runsOf(scheduleId: string, core: Pick<ClusterCore, "list">): ListedInstance[] {
  const dueMs = ({ workload }: ListedInstance) => Number(workload.sourceRequest!.job!.dueMs);
  return core.list().filter(({ workload }) => workload.sourceRequest?.job?.scheduleId === scheduleId)
    .sort((a, b) => dueMs(a) - dueMs(b));
}
