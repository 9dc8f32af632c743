import { reasonOf } from "../../../runtime/lib/errors.ts";
import { NO_TIMEOUT } from "../../cluster/peer/client.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { failoverOf } from "../../spec/failover.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { copiesOf, isSingleImage } from "../volumes/core/mirroring.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";
import { tagOf } from "../../../runtime/lib/error_tags.ts";
import { type ImageRecords, versionName } from "./image_records.ts";
import type { Images } from "./images.ts";
import { spareImageNodes, type SpareImagesOptions } from "./spare_images.ts";
import { conditionsOf } from "../../cluster/core/liveness/conditions.ts";
import { imagesOf } from "../../spec/mounted_images.ts";

export interface AwaitImagesOptions {
  nodeId: string;
  core: Pick<ClusterCore, "nodes" | "unreachable">;
  images: Pick<Images, "ensure">;
  imageRecords: Pick<ImageRecords, "get">;
  volumeRecords: Pick<VolumeRecords, "registers">;
  network: Pick<PeerNetwork, "peer">;
}

/**
 * Pulls the images of workloads to the nodes that need them for a failover, as `SpareImages` does in the
 * background.
 *
 * All live nodes with a copy of a workload's volumes get its image. An image that needs spare copies goes to
 * at least one other node.
 *
 * Returns a warning for each image that a node cannot get. Throws only if `signal` aborts.
 */
export async function awaitImages(
  instances: readonly ListedInstance[],
  options: AwaitImagesOptions & Pick<SpareImagesOptions, "apps"> & { signal: AbortSignal },
): Promise<string[]> {
  const { core, imageRecords, volumeRecords } = options;
  const nodes = core.nodes();
  const downloads = new Map<string, Promise<string | undefined>>();
  const uses = instances.flatMap(({ nodeId, isLive, workload, workload: { sourceRequest: request } }) =>
    isLive && request?.imageDigest
      ? imagesOf(request).map((image) => ({ ...image, nodeId, workload, request }))
      : []
  );
  const problems = await Promise.all(
    uses.map(async ({ imageRef, imageDigest, nodeId, workload, request }) => {
      const copies = requestedVolumes(request).flatMap((name) => volumeRecords.registers(name)).filter((
        each,
      ) => !isSingleImage(each)).flatMap(
        copiesOf,
      );
      // Decide from the volumes' replicated state whether they are mirrored. The workload's published state
      // may not show that yet.
      const isMirrored = copies.length > 0;
      if (!failoverOf(workload, { isMirrored }).failsOver) return [];
      const isProtected = request.replica !== undefined &&
        options.apps.hasCopies(request.replica.application);
      if (!isMirrored && !isProtected && imageRecords.get(imageRef) === undefined) return [];
      const ids = isMirrored
        ? copies.map((copy) => copy.nodeId)
        : spareImageNodes(nodes)({ digest: imageDigest, nodeId });
      const others = nodes.filter(({ id, life }) => id !== nodeId && life === "live" && ids.includes(id))
        .filter((node) => conditionsOf(node).length === 0);
      const failures = await Promise.all(others.map((node) => {
        const key = `${node.id} ${versionName(imageRef, imageDigest)}`;
        if (!downloads.has(key)) {
          downloads.set(key, download({ imageRef, imageDigest }, { ...options, node }));
        }
        return downloads.get(key);
      }));
      return isMirrored || !failures.includes(undefined) ? failures : [];
    }),
  );
  return [...new Set(problems.flat())].filter((problem) => problem !== undefined);
}

/**
 * Tells a node to download an image. Returns the reason if it cannot, unless the node has failed in the
 * meantime.
 */
async function download(
  image: { imageRef: string; imageDigest: string },
  options: AwaitImagesOptions & { node: { id: string; name: string }; signal: AbortSignal },
): Promise<string | undefined> {
  const { nodeId, core, images, network, node, signal } = options;
  try {
    if (node.id === nodeId) await images.ensure(image.imageRef, { digest: image.imageDigest, signal });
    else await network.peer(node.id).fetchImage(image, { signal, timeoutMs: NO_TIMEOUT });
  } catch (error) {
    signal.throwIfAborted();
    // Do not warn if the image does not fit the node's CPU architecture. That node then only stores the
    // volumes' data, and `hypercore check` reports if no other node could run the workload.
    if (tagOf(error) === "other-platform") return undefined;
    if (core.unreachable([node.id]).length > 0) return undefined;
    return `node "${node.name}" lacks image "${image.imageRef}", and keeps trying to pull it: ${
      reasonOf(error)
    }`;
  }
}
