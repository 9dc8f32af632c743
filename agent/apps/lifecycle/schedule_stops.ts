import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import { runsOf } from "../../cluster/state/scheduled_runs.ts";
import type { OnBehalf } from "../../rpc/principal.ts";
import type { ScheduleRecords } from "../../scheduling/cron/schedule_records.ts";
import type { WorkloadCalls } from "../replica_calls.ts";
import type { RolloutMessage } from "../rollout/rollout_stream.ts";

export interface ScheduleStopsOptions {
  schedules: Pick<ScheduleRecords, "ofServices" | "setStopped">;
  core: Pick<ClusterCore, "list">;
  calls: Pick<WorkloadCalls, "stopReplica">;
}

/**
 * Stops or starts the schedules of an application's `services`, or of all its services if the list is empty.
 * Stopping also removes a run in progress. Yields the progress.
 */
export async function* switchSchedules(
  application: string,
  { services, isStopped, by, schedules, core, calls }: ScheduleStopsOptions & OnBehalf & {
    services: readonly string[];
    isStopped: boolean;
  },
): AsyncGenerator<RolloutMessage> {
  for (const { id, owner, isStopped: wasStopped } of schedules.ofServices()) {
    const { service } = owner!;
    if (owner!.application !== application || (services.length > 0 && !services.includes(service))) continue;
    if (wasStopped !== isStopped) {
      await schedules.setStopped(id, isStopped);
      yield {
        event: { case: "step", value: { service, text: `schedule ${isStopped ? "stopped" : "started"}` } },
      };
    }
    for (const { workload } of isStopped ? runsOf(id, core) : []) {
      if (!hasEnded(workload)) await calls.stopReplica(workload.id, { by });
    }
  }
}
