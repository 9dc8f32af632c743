import { KERNEL_MINIMUMS, kernelLimitUses } from "../../../runtime/machine/kernel_limits.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { MAX_SECRETS } from "../../cluster/secrets/secret_records.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import type { Subnets } from "../../cluster/subnets/mod.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import { MAX_APPLICATIONS } from "../../apps/core/limits.ts";
import { MAX_SCHEDULES, type ScheduleRecords } from "../../scheduling/cron/schedule_records.ts";
import type { LimitUse } from "../../spec/limits.ts";
import { SECRET_PREFIX } from "../../spec/secrets.ts";
import type { CopyFiles } from "../../storage/mirrors/copy_files.ts";
import type { ScopeDisks } from "../../storage/scope_disks/mod.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";

/** The components of a node that have limited resources. */
export interface LimitSources {
  manager: Pick<WorkloadManager, "limits" | "usage">;
  subnets: Pick<Subnets, "limits">;
  copyFiles: Pick<CopyFiles, "portUse">;
  scopeDisks: Pick<ScopeDisks, "limitUses">;
  apps: Pick<AppStore, "names">;
  schedules: Pick<ScheduleRecords, "all">;
  records: Pick<RecordStore, "list">;
}

/** Returns the usage of each limited resource on this node and in its cluster. */
export async function limitUses(sources: LimitSources): Promise<LimitUse[]> {
  const { manager, subnets, copyFiles, apps, schedules, records } = sources;
  const kernel = (await kernelLimitUses(manager.usage.addresses)).map(({ parameter, ...use }) => {
    const wanted = Math.max(KERNEL_MINIMUMS[parameter], 2 * use.max);
    return { ...use, remedy: `run "${commandLine`sysctl ${parameter}=${wanted}`}" on that node` };
  });
  const counted = (what: string, used: number, max: number) => (
    { name: `slots for ${what}`, used, max, remedy: `remove unused ${what}`, isOfCluster: true }
  );
  return [
    ...manager.limits,
    ...kernel,
    await copyFiles.portUse(),
    ...subnets.limits,
    ...await sources.scopeDisks.limitUses(),
    counted("applications", apps.names.size, MAX_APPLICATIONS),
    counted("secrets", records.list(SECRET_PREFIX).length, MAX_SECRETS),
    counted("schedules", schedules.all().length, MAX_SCHEDULES),
  ];
}
