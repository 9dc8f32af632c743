import type { ClusterCalls } from "../forwarding/cluster_calls.ts";
import type { Placer } from "../placement/placer.ts";
import type { RecordSync } from "../records/record_sync.ts";
import { Electors } from "./electors.ts";
import { Scheduler } from "./scheduler.ts";
import type { SharedParts } from "../node/cluster_parts.ts";

/** Starts the scheduler, which spawns workloads when their schedules are due. */
export function startScheduler(
  parts: SharedParts,
  { placer, calls, recordSync }: { placer: Placer; calls: ClusterCalls; recordSync: RecordSync },
): Scheduler {
  return new Scheduler({
    ...parts,
    recordSync,
    electors: new Electors(parts),
    spawn: (request, options) => placer.spawn(request, options),
    stop: (id) => calls.stop(id),
  });
}
