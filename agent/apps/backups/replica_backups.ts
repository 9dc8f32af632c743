import { sleep } from "../../../runtime/lib/async.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { BackupScope, PlannedVolume } from "../../storage/backups/backups.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { isSamePolicy } from "../../spec/backup_plan.ts";
import { volumeNames } from "../../spec/mounts.ts";
import { groupWith, isOfGroup } from "../../spec/service_groups.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Workload } from "../../workloads/workload.ts";
import type { AppStore } from "../store/app_store.ts";
import type { AppVolumes } from "../volumes/app_volumes.ts";

/** Delay before retrying a failed change of a replica's backup settings, in milliseconds. */
const RETRY_MS = 5_000;

export interface ReplicaBackupsOptions {
  nodeId: string;
  store: Pick<AppStore, "adopted" | "groupOf" | "releases">;
  appVolumes: Pick<AppVolumes, "used">;
  manager: Pick<WorkloadManager, "list" | "changeBackups">;
  core: Pick<ClusterCore, "unreachable">;
  signal: AbortSignal;
  log: Log;
}

/**
 * Applies the applications' backup settings to this node's replicas, and determines which volumes are backed
 * up together.
 */
export class ReplicaBackups {
  readonly #options: ReplicaBackupsOptions;
  /** Ids of the replicas whose backup settings are being changed. */
  readonly #changing = new Set<string>();

  constructor(options: ReplicaBackupsOptions) {
    this.#options = options;
  }

  /**
   * Returns two sets of volumes for a workload's backups. `group` has the volumes that must stay on one node
   * with the workload. `joint` has the volumes that a periodic backup includes. These are `group`, plus the
   * application's other volumes that are on reachable nodes and are backed up at least as often.
   */
  scopesOf(workload: Workload): { group: BackupScope; joint: BackupScope } {
    const { nodeId, store, appVolumes, manager, core } = this.#options;
    const { spec: { mounts, backup: plan } } = workload;
    const active = manager.list().filter(({ record }) => record.outcome === undefined);
    const mounted = groupWith(volumeNames(mounts), active, ({ spec }) => volumeNames(spec.mounts)).volumes;
    const replica = this.#replicaOf(workload);
    const all = replica === undefined ? [] : appVolumes.used(replica.application);
    const services = replica && store.groupOf(replica);
    const idle = all.filter((each) => each.nodeId === nodeId && isOfGroup(each.name, services!));
    const names = new Set([...mounted, ...idle.map(({ name }) => name)]);
    const own = Array.from(names, (name) => ({ name, nodeId, plan }));
    const others = all.filter((each) =>
      !names.has(each.name) && (each.plan?.everySeconds ?? Infinity) <= (plan?.everySeconds ?? 0) &&
      core.unreachable([each.nodeId]).length === 0
    );
    const scope = (volumes: PlannedVolume[]) => ({
      volumes,
      isWhole: all.every(({ name }) => volumes.some((each) => each.name === name)),
    });
    return { group: scope(own), joint: scope([...own, ...others]) };
  }

  /** Updates the backup settings of an application's local replicas to match their revision. */
  adjust(application: string): void {
    const { store, manager, signal, log } = this.#options;
    const replicas = manager.list().filter((each) => this.#replicaOf(each)?.application === application);
    if (replicas.length === 0 || signal.aborted) return;
    const releases = store.releases(application);
    for (const workload of replicas) {
      const { id, phase } = workload;
      const template = releases.find(({ replicaIds }) => replicaIds.includes(id))?.service.template;
      if (template === undefined || isSamePolicy(workload.record.request.backup, template.backup)) continue;
      if (this.#changing.has(id) || phase === "stopping" || !workload.record.isComplete) continue;
      this.#changing.add(id);
      manager.changeBackups(workload, template.backup).catch(async (error) => {
        log.warn("cannot change the backup settings of a replica", { id, reason: reasonOf(error) });
        await sleep(RETRY_MS, signal).catch(() => {}); // the sleep rejects only when the agent is stopping
      }).then(() => {
        this.#changing.delete(id);
        this.adjust(application);
      });
    }
  }

  #replicaOf({ id, spec }: Workload) {
    return spec.replica ?? this.#options.store.adopted({ id, name: spec.name });
  }
}
