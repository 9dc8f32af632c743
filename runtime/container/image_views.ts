import { inLease } from "../containerd/client.ts";
import { prepareWithRetry } from "../containerd/retries.ts";
import type { UnpackedImage } from "../image/mod.ts";
import { openRoot } from "../trees/foreign_trees.ts";
import { layerDirectory } from "../image/unpack.ts";
import { cannot } from "../lib/errors.ts";
import { IMAGE_ENTRY } from "../volumes/names.ts";
import type { EngineContext } from "./context.ts";

/** Read-only snapshots of the images that a container mounts. */
export interface ImageViews {
  /** Host path of the content of each mounted image; see `MountRequest.imagePaths`. */
  paths: Map<string, string>;
  /**
   * Labels for the container that make containerd keep the snapshots for as long as the container exists,
   * even if the images are deleted.
   */
  labels: Record<string, string>;
}

/**
 * Creates read-only snapshots of the images, under a containerd lease. Throws `precondition` if an image has
 * nothing to mount, or if the snapshotter does not store layers as directories.
 */
export async function viewImages(
  { client, snapshotter }: Pick<EngineContext, "client" | "snapshotter">,
  { images, leaseId }: { images: readonly UnpackedImage[]; leaseId: string },
): Promise<ImageViews> {
  const views: ImageViews = { paths: new Map(), labels: {} };
  for (const [index, { name, digest, chainId }] of images.entries()) {
    const key = `${leaseId}-view-${index}`;
    const { mounts } = await prepareWithRetry(() =>
      client.snapshots.view({ snapshotter, key, parent: chainId }, inLease(leaseId))
    );
    const refusal = (reason: string) => cannot(`mount image "${name}"`, "precondition", reason);
    const dir = await layerDirectory(mounts);
    if (dir === undefined) {
      throw refusal(`the snapshotter "${snapshotter}" does not store layers as directories`);
    }
    using layer = openRoot(dir);
    const entry = await layer.stat(IMAGE_ENTRY);
    if (!entry?.isFile && !entry?.isDirectory) throw refusal(`it has no file or directory "${IMAGE_ENTRY}"`);
    views.paths.set(digest, `${dir}/${IMAGE_ENTRY}`);
    views.labels[`containerd.io/gc.ref.snapshot.${snapshotter}/${index}`] = key;
  }
  return views;
}
