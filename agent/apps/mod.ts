import type { ServiceImpl } from "@connectrpc/connect";
import type { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { AppGarbage, LiveAppsView } from "../apps/app_controller.ts";
import { AppUrls } from "../apps/app_states.ts";
import { AppWatcher } from "../apps/app_watcher.ts";
import type { NodeBackups } from "../backups/mod.ts";
import type { ClusterCalls } from "../forwarding/cluster_calls.ts";
import type { SharedParts } from "../node/cluster_parts.ts";
import { type OnBehalf, onBehalfOf } from "../peer/on_behalf.ts";
import type { ClusterPlacement } from "../placement/mod.ts";
import { RequestFinder } from "../placement/request_finder.ts";
import { StandbyPlacer } from "../placement/standby_placer.ts";
import type { RecordSync } from "../records/record_sync.ts";
import { parseImage } from "../spec/mod.ts";
import { Adoption } from "./adoption.ts";
import { AppBackups } from "./app_backups.ts";
import { AppChanges } from "./app_changes.ts";
import { AppController, type WorkloadCalls } from "./app_controller.ts";
import { AppLocks } from "./app_locks.ts";
import { appService } from "./app_service.ts";
import { AppStates } from "./app_states.ts";
import { AppVolumes } from "./app_volumes.ts";

/** Applications of a cluster: the API service for clients, and this node's controller. */
export interface ClusterApps {
  service: ServiceImpl<typeof AppService>;
  controller: AppController;
  watcher: AppWatcher;
}

/** Starts this node's application controller. */
export function startApps(
  shared: SharedParts,
  { placement, calls, recordSync, backups }: {
    placement: ClusterPlacement;
    calls: ClusterCalls;
    recordSync: RecordSync;
    backups: NodeBackups;
  },
): ClusterApps {
  const store = shared.apps;
  const appVolumes = new AppVolumes({ ...shared, store });
  const parts = { ...shared, ...placement, store, appVolumes, recordSync };
  const locks = new AppLocks(parts);
  const changes = new AppChanges({ ...parts, locks, nowMs: Date.now });
  const urls = new AppUrls(parts);
  const controller = new AppController({
    ...parts,
    view: new LiveAppsView(parts),
    placer: new StandbyPlacer(parts),
    changes,
    garbage: new AppGarbage(parts),
    calls: new ReplicaCalls(shared, calls),
  });
  const states = new AppStates({ ...parts, urls });
  const adoption = new Adoption({ ...parts, locks, requests: new RequestFinder(shared), nowMs: Date.now });
  const { core, driver } = shared;
  const { replicaBackups } = backups;
  const watcher = new AppWatcher({ store, controller, replicaBackups, core, driver, local: placement.local });
  const appBackups = new AppBackups({ ...parts, ...backups, locks });
  const service = appService({
    changes,
    adoption,
    states,
    backups: appBackups,
    rollouts: { store, core, watcher, urls },
    view: shared.view,
  });
  return { controller, watcher, service };
}

/** Performs the application controller's operations on replicas, images and volumes by calling the nodes that have them. */
class ReplicaCalls implements WorkloadCalls {
  readonly #parts: SharedParts;
  readonly #calls: ClusterCalls;

  constructor(parts: SharedParts, calls: ClusterCalls) {
    this.#parts = parts;
    this.#calls = calls;
  }

  async stopReplica(id: string, options: OnBehalf): Promise<void> {
    try {
      await this.#calls.stop(id, { ...options, isController: true });
    } catch (error) {
      if (!(error instanceof RuntimeError) || error.code !== "not-found") throw error;
      // An unreachable node may still run the workload. The tombstone stops it when that node returns.
      this.#parts.driver.tombstone({ id, generation: 0n });
    }
  }

  async pullImage(
    nodeId: string,
    { imageRef, imageDigest }: { imageRef: string; imageDigest: string },
    { by }: OnBehalf,
  ): Promise<void> {
    const { nodeId: selfId, images, network, signal } = this.#parts;
    if (nodeId === selfId) {
      await images.ensure(parseImage(imageRef), { digest: imageDigest || undefined, signal });
      return;
    }
    const options = { signal, timeoutMs: 0, headers: onBehalfOf(by) };
    await network.peer(nodeId).fetchImage({ imageRef, imageDigest }, options);
  }

  logs(id: string, options: { tail: number; signal: AbortSignal }): Promise<string> {
    return this.#calls.logs(id, options);
  }

  async removeVolume({ name, nodeId }: { name: string; nodeId: string }, { by }: OnBehalf): Promise<void> {
    const { nodeId: selfId, manager, network, signal } = this.#parts;
    if (nodeId === selfId) await manager.removeVolume(name);
    else await network.client(VolumeService, nodeId).remove({ name }, { signal, headers: onBehalfOf(by) });
  }
}
