import { type ConvertVolumesRequest, CopyService } from "../../../proto/gen/hypercore/v1/mirror_pb.ts";
import { NO_TIMEOUT } from "../../cluster/peer/client.ts";
import { mirrorRequestOf } from "../../storage/volumes/mirrored_volumes.ts";
import type { FirstCopiesOptions } from "./first_copies.ts";

/**
 * A conversion of volumes that a new replica will need. `nodeId` is the volumes' primary, which performs it.
 */
export interface EarlyConversion {
  nodeId: string;
  request: ConvertVolumesRequest;
}

/**
 * Converts volumes ahead of a deployment, while the old replicas still serve; see
 * `MirroredVolumes.convertEarly`. The conversions run one at a time, because the replicas may form a stateful
 * set.
 */
export async function convertEarly(
  conversions: readonly EarlyConversion[],
  { nodeId: selfId, volumes, network, recordSync, signal }: FirstCopiesOptions & { signal: AbortSignal },
): Promise<void> {
  for (const { nodeId, request } of conversions) {
    if (nodeId === selfId) await volumes.copies.mirrors?.convertEarly(mirrorRequestOf(request), signal);
    else {
      await network.client(CopyService, nodeId).convert(request, { signal, timeoutMs: NO_TIMEOUT });
      await recordSync.catchUpAll(nodeId);
    }
  }
}
