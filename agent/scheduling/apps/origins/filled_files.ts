import { FilledFileService } from "../../../../proto/gen/hypercore/v1/origin_pb.ts";
import { isFileWritten } from "../../../../runtime/volumes/fill.ts";
import type { PeerNetwork } from "../../../cluster/peer/network.ts";
import type { VolumeRecords } from "../../../storage/volumes/volume_records.ts";
import { notFound } from "../../../storage/volumes/volume_service.ts";
import type { WorkloadManager } from "../../../workloads/manager.ts";
import { CALL_WAIT_MS } from "../../placement/offers.ts";

export interface FilledFilesOptions {
  nodeId: string;
  network: Pick<PeerNetwork, "client">;
  manager: Pick<WorkloadManager, "volumes">;
  volumeRecords: Pick<VolumeRecords, "holders">;
}

/** A small file, and the volume that was filled with it. */
interface FilledFile {
  volume: string;
  path: string;
}

/** Asks the node of a file whether a service has written it. Throws if that node cannot tell. */
export async function inspectFile(
  file: FilledFile,
  { nodeId, network, manager, volumeRecords, signal }: FilledFilesOptions & { signal?: AbortSignal },
): Promise<{ isWritten: boolean }> {
  const [holder] = volumeRecords.holders(file.volume);
  if (holder === undefined || holder.nodeId === nodeId) return await inspectOwnFile(file, manager);
  return await network.client(FilledFileService, holder.nodeId).inspect(file, {
    signal,
    timeoutMs: CALL_WAIT_MS,
  });
}

/** See `FilledFileService.Inspect`. Throws `not-found` unless this node has mounted the volume. */
export async function inspectOwnFile(
  { volume, path }: FilledFile,
  manager: FilledFilesOptions["manager"],
): Promise<{ isWritten: boolean }> {
  const root = (await manager.volumes()).find(({ name }) => name === volume)?.path;
  if (root === undefined) throw notFound(volume);
  return { isWritten: await isFileWritten(root, path) };
}
