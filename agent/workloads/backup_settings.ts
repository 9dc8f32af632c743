import type { BackupPolicy } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { parseBackup } from "../spec/backup_plan.ts";
import type { WorkloadContext } from "./context.ts";
import { backupLabels } from "./labels.ts";
import type { Workload } from "./workload.ts";

/** Changes the backup settings of a workload, which keeps running. `policy` is undefined for none. Throws `invalid`. */
export async function changeBackups(
  context: WorkloadContext,
  workload: Workload,
  policy: BackupPolicy | undefined,
): Promise<void> {
  const { queue, closing, options: { engine, volumes } } = context;
  await queue.run(workload.id, async () => {
    if (!workload.record.isComplete || workload.phase === "stopping") return;
    const plan = parseBackup(policy);
    await engine.setLabels(workload.id, backupLabels(policy));
    workload.changeBackups(policy, plan);
    // Begins the lease that `restore-after` needs.
    if (workload.phase === "running") await volumes?.requireCurrent(workload.spec.mounts, closing.signal);
  });
}
