import { CopyService } from "../../../proto/gen/hypercore/v1/mirror_pb.ts";
import { NO_TIMEOUT } from "../../cluster/peer/client.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { awaitImages, type AwaitImagesOptions } from "../../storage/images/await_images.ts";
import { copiesOf, mirrorsInSync } from "../../storage/volumes/core/mirroring.ts";
import type { NodeVolumes } from "../../storage/volumes/node_volumes.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import type { AppStore } from "../store/app_store.ts";
import type { AppVolumes } from "./app_volumes.ts";

export interface FirstCopiesOptions extends AwaitImagesOptions {
  store: Pick<AppStore, "hasCopies">;
  core: Pick<ClusterCore, "nodes" | "unreachable" | "replicas" | "reads">;
  appVolumes: Pick<AppVolumes, "used">;
  volumeRecords: Pick<VolumeRecords, "get" | "registers">;
  volumes: Pick<NodeVolumes, "copies">;
  recordSync: Pick<RecordSync, "catchUpAll">;
  network: Pick<PeerNetwork, "client" | "peer">;
}

/**
 * Waits until each of an application's mirrored volumes has a mirror in sync, and until other nodes have the
 * images needed for a failover. Returns a warning for each volume or image for which that is currently
 * impossible. Does not wait for a volume with a copy on an unreachable node, because deploying must be
 * possible during an outage.
 */
export async function awaitFirstCopies(
  application: string,
  { nodeId: selfId, signal, ...options }: FirstCopiesOptions & { signal: AbortSignal },
): Promise<string[]> {
  const { store, core, appVolumes, volumeRecords, volumes, recordSync, network } = options;
  if (!store.hasCopies(application)) return [];
  // The nodes that run the replicas have just stored the settings of their volumes in the cluster's
  // replicated records. Fetch those records, so that this node sees the settings.
  const hosts = new Set(
    core.replicas(application).filter(({ isLive, isSelf }) => isLive && !isSelf).map(({ nodeId }) => nodeId),
  );
  const catchUp = () => Promise.all(Array.from(hosts, (id) => recordSync.catchUpAll(id)));
  await catchUp();
  const lacking = () =>
    appVolumes.used(application).filter(({ id, nodeId }) => {
      const register = volumeRecords.get(id)!;
      const nodeIds = [nodeId, ...copiesOf(register).map((copy) => copy.nodeId)];
      return (register.mirroring?.wanted ?? 1) > 1 && mirrorsInSync(register).length === 0 &&
        core.unreachable(nodeIds).length === 0 &&
        !nodeIds.some((each) => core.reads.conditions(each).includes("disk"));
    });
  const primaries = Map.groupBy(lacking(), ({ nodeId }) => nodeId);
  const problems = await Promise.all(Array.from(primaries, async ([nodeId, held]) => {
    const names = held.map(({ name }) => name);
    if (nodeId === selfId) return await volumes.copies.mirrors?.awaitCopies(names, signal) ?? [];
    const call = { signal, timeoutMs: NO_TIMEOUT };
    return (await network.client(CopyService, nodeId).awaitSync({ volumes: names }, call)).problems;
  }));
  if (primaries.size > 0) await catchUp();
  const lackingImages = await awaitImages(core.replicas(application), {
    ...options,
    apps: store,
    nodeId: selfId,
    signal,
  });
  return [...problems.flat(), ...lackingImages];
}
