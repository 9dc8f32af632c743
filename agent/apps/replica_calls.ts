import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import type { Footprint } from "../../runtime/engine.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { SEARCH_MS } from "../../runtime/volumes/file_mark.ts";
import type { ClusterCalls } from "../calls/cluster_calls.ts";
import type { ListedInstance } from "../cluster/core/reads.ts";
import { NO_TIMEOUT } from "../cluster/peer/client.ts";
import type { PeerNetwork } from "../cluster/peer/network.ts";
import type { CoreDriver } from "../cluster/state/core_driver.ts";
import { type OnBehalf, onBehalfOf } from "../rpc/principal.ts";
import { parseImage } from "../spec/mod.ts";
import type { Images } from "../storage/images/images.ts";
import type { WorkloadManager } from "../workloads/manager.ts";

/** Operations on workloads and volumes of the whole cluster. */
export interface WorkloadCalls {
  /** Stops a replica permanently, wherever it runs. */
  stopReplica(id: string, options: OnBehalf): Promise<unknown>;
  /** Pulls an image to a node that does not have it. */
  pullImage(
    nodeId: string,
    image: { imageRef: string; imageDigest: string },
    options: OnBehalf,
  ): Promise<unknown>;
  /** Returns the last `tail` lines of a workload's log. */
  logs(id: string, options: { tail: number; signal: AbortSignal }): Promise<string>;
  /** Returns what a replica's container may have done to data. Throws if its node cannot be asked. */
  footprint(instance: ListedInstance): Promise<Footprint>;
  removeVolume(volume: { name: string; nodeId: string }, options: OnBehalf): Promise<unknown>;
}

/** Returns the controller's operations on replicas, images and volumes, which call the nodes that have them. */
export function replicaCalls(
  { nodeId: selfId, calls, driver, manager, images, network, signal }: {
    nodeId: string;
    calls: ClusterCalls;
    driver: CoreDriver;
    manager: WorkloadManager;
    images: Images;
    network: PeerNetwork;
    signal: AbortSignal;
  },
): WorkloadCalls {
  return {
    async stopReplica(id, { by }) {
      try {
        await calls.stop(id, { by, isController: true });
      } catch (error) {
        if (!(error instanceof RuntimeError) || error.code !== "not-found") throw error;
        // The workload was not found, but an unreachable node may still run it. Publish a tombstone, which
        // stops the workload when that node comes back.
        driver.tombstone({ id, generation: 0n });
      }
    },
    async pullImage(nodeId, { imageRef, imageDigest }, { by }) {
      if (nodeId === selfId) {
        await images.ensure(parseImage(imageRef), { digest: imageDigest || undefined, signal });
      } else {
        const options = { signal, timeoutMs: NO_TIMEOUT, headers: onBehalfOf(by) };
        await network.peer(nodeId).fetchImage({ imageRef, imageDigest }, options);
      }
    },
    logs: (id, options) => calls.logs(id, options),
    async footprint({ nodeId, workload: { id } }) {
      if (nodeId === selfId) return await manager.footprint(id, signal);
      const { areFilesUnchanged, peers, arePeersKnown } = await network.peer(nodeId).readFootprint(
        { id },
        { signal, timeoutMs: 2 * SEARCH_MS },
      );
      return { areFilesUnchanged, peers: arePeersKnown ? peers : undefined };
    },
    async removeVolume({ name, nodeId }, { by }) {
      if (nodeId === selfId) await manager.removeVolume(name);
      else {
        await network.client(VolumeService, nodeId).remove(
          { name },
          { signal, timeoutMs: NO_TIMEOUT, headers: onBehalfOf(by) },
        );
      }
    },
  };
}
