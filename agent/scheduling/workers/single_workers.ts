import type { Service, ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { StoredRequests } from "../../cluster/core/contract.ts";
import { membersBelow, WORKER_LEASES_LEVEL } from "../../cluster/core/upgrades.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import type { ClusterConfig } from "../../config.ts";
import type { NodeSettings } from "../../settings/mod.ts";
import { decideFailover } from "../../spec/failover.ts";
import { volumeNames } from "../../spec/mounts.ts";
import { expectsTraffic, hasDependents, isSingle, serviceExpectsTraffic } from "../../spec/traffic.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Workload } from "../../workloads/workload.ts";

export interface SingleWorkersOptions {
  config: Pick<ClusterConfig, "quorum">;
  settings: Pick<NodeSettings, "current">;
  core: ClusterCore;
  requestRecords: Pick<StoredRequests, "memberIds">;
  records: Pick<RecordStore, "table">;
  apps: { releases(application: string): ServiceRelease[] };
  manager: WorkloadManager;
}

/**
 * Reports whether a workload expects no traffic, has no volumes and can fail over, which is all that a node
 * knows without its cluster. A workload with volumes has the lease of its volumes.
 */
export function mayNeedLease({ record: { request }, spec }: Workload): boolean {
  const hasVolumes = volumeNames(spec.mounts).length > 0;
  const failover = decideFailover(request, { isMirrored: false, hasVolumes });
  return failover.failsOver && failover.onlyOn === undefined && !expectsTraffic(request);
}

/** Finds the single workers of this node that another node could replace. */
export class SingleWorkers {
  readonly #options: SingleWorkersOptions;

  constructor(options: SingleWorkersOptions) {
    this.#options = options;
  }

  list(): Workload[] {
    const { config, core, manager } = this.#options;
    const workers = manager.list().filter((each) => mayNeedLease(each) && this.#isWorker(each));
    if (workers.length === 0 || config.quorum !== "majority") return [];
    return this.voterIds().size >= 3 && membersBelow(core, WORKER_LEASES_LEVEL).length === 0 ? workers : [];
  }

  /**
   * Returns the members that have ever joined. Unlike in a failover, stopped agents count, so that any two
   * majorities have a voter in common. A node that has only enrolled has written no record.
   */
  voterIds(): Set<string> {
    const { core, requestRecords, records } = this.#options;
    const joined = [...requestRecords.memberIds()].filter((id) => records.table.hasWriter(id));
    return new Set([...core.electorate(), ...joined]);
  }

  /** Finds out which of the workers listen on a socket that counts as traffic, and so are servers. */
  async findServers(): Promise<void> {
    const asked = this.list().filter((each) => this.#countsSockets(each));
    await this.#options.manager.findListeners(asked.map(({ id }) => id));
  }

  #isWorker(workload: Workload): boolean {
    const { replica } = workload.spec;
    if (workload.hasListened && this.#countsSockets(workload)) return false;
    if (replica === undefined) return this.#options.settings.current.respawns;
    // During a rollout both revisions count. If one of them lets the replicas overlap, neither may wait for the other.
    const versions = this.#services(replica.application).filter(({ name }) => name === replica.service);
    return versions.length > 0 && versions.every((each) => isSingle(each) && !serviceExpectsTraffic(each));
  }

  #countsSockets({ spec: { replica } }: Workload): boolean {
    return replica === undefined || hasDependents(replica.service, this.#services(replica.application));
  }

  #services(application: string): Service[] {
    return this.#options.apps.releases(application).map(({ service }) => service);
  }
}
