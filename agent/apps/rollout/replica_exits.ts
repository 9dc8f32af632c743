import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { AppStore } from "../store/app_store.ts";

export interface ReplicaExitsOptions {
  store: Pick<AppStore, "releases">;
  manager: Pick<WorkloadManager, "list" | "makeExitFinal">;
  log: Log;
}

/**
 * Passes `Service.exitIsFinal` on to an application's local replicas that were started without it. If the
 * setting cannot be stored, it still applies, and the agent's next start stores it.
 */
export function adjustExits(application: string, { store, manager, log }: ReplicaExitsOptions): void {
  const replicas = manager.list().filter(({ record: { request: { replica, restart } } }) =>
    replica?.application === application && restart === "" && !replica.exitIsFinal
  );
  if (replicas.length === 0) return;
  const finalIds = store.releases(application).filter(({ service }) => service.exitIsFinal)
    .flatMap(({ replicaIds }) => replicaIds);
  for (const workload of replicas.filter(({ id }) => finalIds.includes(id))) {
    manager.makeExitFinal(workload).catch(
      onFailure(log).warn("cannot store that a replica is not restarted", { id: workload.id }),
    );
  }
}
