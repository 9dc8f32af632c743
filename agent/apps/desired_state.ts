import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import type { Member } from "../cluster/mod.ts";
import type { RunVotes } from "../scheduling/cron/electors.ts";
import { openRunVotes } from "../scheduling/cron/mod.ts";
import { ScheduleRecords } from "../scheduling/cron/schedule_records.ts";
import { PoolRecords } from "../scheduling/pools/pool_records.ts";
import type { RequiredImages } from "../storage/images/image_garbage.ts";
import type { NodeContext } from "../subsystem.ts";
import { AppStore } from "./store/app_store.ts";
import { requiredImages, secretUsers } from "./in_use.ts";
import { ServiceSchedules } from "./store/service_schedules.ts";

/**
 * The stored applications, schedules and pools. Lower subsystems read them too, so they are opened before those
 * subsystems.
 */
export interface DesiredState {
  apps: AppStore;
  schedules: ScheduleRecords;
  pools: PoolRecords;
  /** This node's votes on which node starts each scheduled run. */
  runVotes: RunVotes;
  /** Returns the images that the cluster's workloads, schedules and applications need. */
  requiredImages(core: ClusterCore): Promise<RequiredImages>;
  /** Returns the names of the workloads, services and schedules that use each secret. */
  secretUsers(core: ClusterCore): Map<string, string[]>;
}

export async function openDesiredState(
  { log }: NodeContext,
  { dir, records }: Member,
): Promise<DesiredState> {
  const apps = new AppStore(records, log);
  const schedules = new ScheduleRecords(records, new ServiceSchedules(apps));
  const pools = new PoolRecords(records);
  return {
    apps,
    schedules,
    pools,
    runVotes: await openRunVotes(dir),
    requiredImages: (core) => requiredImages({ core, schedules, pools, apps }),
    secretUsers: (core) => secretUsers({ core, schedules, pools, apps }),
  };
}
