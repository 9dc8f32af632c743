import { isOneOf } from "../../../runtime/lib/one_of.ts";
import type { AppRevision, ServiceChange } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { hasData } from "../../spec/directories.ts";
import { asBindMounts } from "../../spec/directory_volumes.ts";
import { hasDependents, isSingle, serviceExpectsTraffic } from "../../spec/traffic.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { findListeners } from "../../scheduling/placement/listeners.ts";
import type { AppStore } from "../store/app_store.ts";

export interface SingleWorkersOptions {
  nodeId: string;
  store: Pick<AppStore, "revisions">;
  core: Pick<ClusterCore, "replicas">;
  manager: Pick<WorkloadManager, "findListeners">;
  network: Pick<PeerNetwork, "peer">;
  signal?: AbortSignal;
}

/**
 * Returns the value of `AppRevision.single_workers`: the services with one replica, or one on each node, that the
 * revision starts, and whose present replicas receive no traffic. The revision stores the result, so that every
 * controller follows the same order, also in a rollback.
 */
export async function findSingleWorkers(
  application: string,
  { revision, ...options }: SingleWorkersOptions & { revision: AppRevision },
): Promise<string[]> {
  const { nodeId: ownId, store, core, manager, network, signal } = options;
  const instances = core.replicas(application);
  const earlier = store.revisions.list(application).map(({ value }) => value.services);
  const receivesTraffic = async ({ nodeId, workload: { id, sourceRequest } }: ListedInstance) => {
    const releases = earlier.find((each) => each.some(({ replicaIds }) => replicaIds.includes(id))) ?? [];
    const service = releases.find(({ replicaIds }) => replicaIds.includes(id))?.service;
    if (service !== undefined && serviceExpectsTraffic(service)) return true;
    // A replica with data stops first in any case, so its node need not be asked.
    if (hasData(asBindMounts(sourceRequest!))) return true;
    if (!hasDependents(sourceRequest!.replica!.service, releases.map((each) => each.service))) return false;
    // Many servers declare no port, because only other services call them.
    const listening = nodeId === ownId
      ? await manager.findListeners([id])
      : await findListeners([id], { nodeId, network, signal });
    return listening.length > 0;
  };
  const started = revision.services.filter(({ service, replicaIds }) =>
    isSingle({ ...service, isGlobal: false }) &&
    replicaIds.some((id) => !instances.some(({ workload }) => workload.id === id))
  );
  const workers = await Promise.all(started.map(async ({ service }) => {
    const present = instances.filter(({ isLive, workload }) =>
      isLive && !hasEnded(workload) && workload.sourceRequest?.replica?.service === service.name
    );
    return (await Promise.all(present.map(receivesTraffic))).includes(true) ? [] : service.name;
  }));
  return workers.flat();
}

/** Returns a detail of the plan for each single worker that the changes replace. */
export function workerDetails({ singleWorkers }: AppRevision, changes: readonly ServiceChange[]): string[] {
  return changes.filter(({ service, action }) =>
    singleWorkers.includes(service) && isOneOf(action, ["update", "recreate"])
  ).map(({ service }) => `${service} receives no traffic, so it stops before its successor starts`);
}
