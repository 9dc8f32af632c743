/**
 * Packs a large read-only host path into a container image and uploads it, so that services can mount its
 * files on any node. See agent/spec/mounted_images.ts.
 */

import { createHash } from "node:crypto";
import { IMAGE_ENTRY } from "../../../../agent/spec/mounted_images.ts";
import { ImageService } from "../../../../proto/gen/hypercore/v1/image_pb.ts";
import { tarOf } from "../../../../runtime/lib/tar_writer.ts";
import { nextTurn } from "../../../../runtime/lib/async.ts";
import { sha256Hex } from "../../../../runtime/lib/digests.ts";
import { printable } from "../../../output/mod.ts";
import type { SendOptions } from "../../images/send_images.ts";
import { archiveOf, entriesAt } from "../../../../agent/apps/stored_copies/path_contents.ts";

const MEDIA_TYPE = "application/vnd.oci.image";
/** Amount of data after which signals and connections get a turn, in bytes. Small files are read synchronously. */
const TURN_BYTES = 1 << 20;

interface Descriptor {
  readonly mediaType: string;
  readonly digest: string;
  readonly size: number;
}

/** An image that carries the files of a large read-only path. */
export interface SentImage {
  readonly path: string;
  readonly name: string;
  /** Digest of the image's manifest. */
  readonly digest: string;
  readonly layer: Descriptor;
}

/**
 * Computes the image digests for a path by streaming all its files, without keeping them. Always reads the
 * contents, because timestamps miss some changes, such as writes through a memory mapping. Throws if a file
 * cannot be read or put into an image.
 */
export async function describeImage(path: string, name: string): Promise<SentImage> {
  const hash = createHash("sha256");
  let size = 0;
  let pausedAt = 0;
  for await (const chunk of layerOf(path)) {
    hash.update(chunk);
    size += chunk.length;
    if (size - pausedAt < TURN_BYTES) continue;
    pausedAt = size;
    await nextTurn();
  }
  const layer = { mediaType: `${MEDIA_TYPE}.layer.v1.tar`, digest: `sha256:${hash.digest("hex")}`, size };
  return { path, name, layer, digest: documentsOf(layer).manifest.descriptor.digest };
}

/**
 * Uploads an image. Skips the layer if the cluster already has it. `isDeployed` says that the current revision
 * mounts the image, which protects it from garbage collection; nothing is then sent if the node has the image.
 * Throws CommandError on failure, or if the
 * files have changed since {@linkcode describeImage}.
 */
export async function sendImage(
  { path, name, digest, layer }: SentImage,
  { api, interrupt, io, isDeployed = false }: Pick<SendOptions, "api" | "interrupt" | "io"> & {
    isDeployed?: boolean;
  },
): Promise<void> {
  const action = `Cannot send "${printable(path)}"`;
  const { digests } = await api.client(ImageService).findBlobs(
    { digests: [layer.digest] },
    interrupt.callOptions,
  )
    .catch(api.failure(action, interrupt));
  if (isDeployed && digests.length > 0) {
    const { images } = await api.client(ImageService).listImages({}, interrupt.callOptions)
      .catch(api.failure(action, interrupt));
    if (images.some((each) => each.name === `${name}:latest` && each.digest === digest)) return;
  }
  const { config, manifest, index } = documentsOf(layer);
  const blobs = [config, manifest, ...digests.length > 0 ? [] : [{ descriptor: layer, data: layerOf(path) }]];
  const archive = tarOf([
    ...blobs.map(({ descriptor: { digest, size }, data }) => ({
      name: `blobs/${digest.replace(":", "/")}`,
      size,
      data,
    })),
    { name: "index.json", size: index.descriptor.size, data: index.data },
  ]);
  // Imported on demand, because its tar library would slow down each `up` and `run`.
  const { sendImages } = await import("../../images/send_images.ts");
  await sendImages(archive, { api, interrupt, io, action, name, size: layer.size });
}

/**
 * Yields the image layer for a path. Keeps the modification times, because web servers use them to tell
 * clients that a file has changed.
 */
function layerOf(path: string): AsyncGenerator<Uint8Array> {
  const entries = entriesAt(path, IMAGE_ENTRY, { hasData: true }).map((entry) => {
    if (!entry.name.includes("/.wh.")) return entry;
    throw new Error(
      `the name of ${entry.path} is reserved in images, where it marks a deleted file; rename it`,
    );
  });
  return archiveOf(entries, { hasTimes: true });
}

/**
 * Returns the config, manifest and index of an OCI image layout. They specify no architecture, so that any
 * node accepts the image.
 */
function documentsOf(layer: Descriptor) {
  const config = document("config", { os: "linux", rootfs: { type: "layers", diff_ids: [layer.digest] } });
  const manifest = document("manifest", { schemaVersion: 2, config: config.descriptor, layers: [layer] });
  return {
    config,
    manifest,
    index: document("index", { schemaVersion: 2, manifests: [manifest.descriptor] }),
  };
}

function document(kind: string, fields: object): { descriptor: Descriptor; data: Uint8Array } {
  const mediaType = `${MEDIA_TYPE}.${kind}.v1+json`;
  const data = new TextEncoder().encode(JSON.stringify({ mediaType, ...fields }));
  const digest = `sha256:${sha256Hex(data)}`;
  return { descriptor: { mediaType, digest, size: data.length }, data };
}
