import type { MessageInitShape } from "@bufbuild/protobuf";
import { timestampMs } from "@bufbuild/protobuf/wkt";
import type {
  Image as ImageRecord,
  ImageSchema,
} from "../../proto/gen/containerd/services/images/v1/images_pb.ts";
import { type ContainerdClient, NO_TIMEOUT } from "../containerd/client.ts";
import { ignoreNotFound } from "../containerd/errors.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { ingest, ingestKey } from "./content.ts";
import { syncBlobNames } from "./content_files.ts";
import {
  chainIds,
  type ConfigFile,
  type Descriptor,
  type Document,
  type Manifest,
  parseConfig,
} from "./manifest.ts";
import { isSameArchitecture, type Platform } from "./platform.ts";
import { isBuilt, isInRepository, parseReference } from "./reference.ts";
import type { Wait } from "./retry.ts";
import { requireSuitable, type SelectedImage } from "./select.ts";
import type { StoredImage } from "../contract/images.ts";
import type { LayerToUnpack } from "./unpack.ts";

/**
 * Parses an image configuration and checks it against its manifest and this machine. Throws `invalid` for a malformed
 * configuration, and `not-found` if the image is for another platform. If the index declares the platform, ignores a different
 * architecture in the configuration, because some builders write the architecture of the build machine.
 */
export function checkConfig(
  bytes: Uint8Array,
  context: { image: string; host: Platform; selected: Pick<SelectedImage, "manifest" | "isPlatformKnown"> },
): ConfigFile {
  const { image, host, selected } = context;
  const manifest = selected.manifest.parsed;
  const config = parseConfig(bytes, image);
  const { platform } = config;
  if (!selected.isPlatformKnown || isSameArchitecture(platform, host)) {
    requireSuitable(platform, { image, host });
  }
  if (config.diffIds.length !== manifest.layers.length) {
    const reason =
      `its configuration names ${config.diffIds.length} layers, its manifest ${manifest.layers.length}`;
    throw cannot(`use image "${image}"`, "invalid", reason);
  }
  if (manifest.layers.length === 0) throw cannot(`use image "${image}"`, "invalid", "it has no layers");
  return config;
}

/** Returns the layers of an image for `unpackLayer`, lowest first. */
export function layersToUnpack(manifest: Manifest, config: ConfigFile): LayerToUnpack[] {
  const chain = chainIds(config.diffIds);
  return manifest.layers.map((descriptor, i) => ({
    descriptor,
    diffId: config.diffIds[i],
    chainId: chain[i],
    parent: i === 0 ? "" : chain[i - 1],
  }));
}

/**
 * Input of {@linkcode registerImage}. A lease must protect the image's configuration, layers and snapshots from garbage collection.
 */
export interface ImageToRegister extends Pick<SelectedImage, "indexes" | "manifest"> {
  name: string;
  config: ConfigFile;
  /** Whether the image was pulled, and not loaded from an archive. */
  isPulled: boolean;
}

/**
 * Creates or updates containerd's record of an image. Before that, stores the indexes and the manifest, and
 * adds labels that protect the image's configuration, layers and snapshot from garbage collection.
 *
 * If the name referred to another version, the old version is kept under its digest. Workloads and earlier
 * revisions of applications may still need the old version, and if it was loaded from an archive, there may
 * be no other copy.
 */
export async function registerImage(
  image: ImageToRegister,
  context: {
    client: ContainerdClient;
    snapshotter: string;
    leaseId: string;
    wait: Wait;
    signal?: AbortSignal;
  },
): Promise<void> {
  const { client, snapshotter, leaseId, wait, signal } = context;
  const { parsed } = image.manifest;
  const chainId = chainIds(image.config.diffIds).at(-1)!;
  await client.content.update(
    {
      info: {
        digest: parsed.config.digest,
        labels: { [`containerd.io/gc.ref.snapshot.${snapshotter}`]: chainId },
      },
      updateMask: { paths: [`labels.containerd.io/gc.ref.snapshot.${snapshotter}`] },
    },
    { signal },
  );
  const store = (document: Document, labels: Record<string, string>) =>
    ingest({
      client,
      leaseId,
      wait,
      signal,
      ref: ingestKey(document.digest),
      size: document.bytes.length,
      digest: document.digest,
      labels,
      source: async function* (offset) {
        yield document.bytes.subarray(offset);
      },
    });
  await store(image.manifest, manifestLabels(parsed));
  // Image indexes can be nested. Store the innermost first, so that each index refers only to content that is
  // already stored.
  for (const index of image.indexes.toReversed()) {
    await store(index, { "containerd.io/gc.ref.content.m.0": index.next.digest });
  }
  await syncBlobNames(client, signal);
  const top = image.indexes[0] ?? image.manifest;
  const target = { mediaType: top.mediaType, digest: top.digest, size: BigInt(top.bytes.length) };
  // Label a pulled image with its origin. An image that was loaded from an archive ends up without this
  // label, because containerd drops labels whose value is empty.
  const record = { name: image.name, target, labels: { [ORIGIN_LABEL]: image.isPulled ? "pulled" : "" } };
  if (await createImage(client, record, signal)) return;
  const { image: previous } = await client.images.get({ name: image.name }, { signal });
  const { target: replaced, labels } = previous!;
  if (replaced!.digest === target.digest) {
    if (image.isPulled) return; // the same image is already registered; keep its origin label, so that an image from an archive is not relabeled as pulled
  } else {
    const { registry, repository } = parseReference(image.name);
    const name = `${registry}/${repository}@${replaced!.digest}`;
    const origin = labels[ORIGIN_LABEL] ?? "replaced";
    await createImage(client, { name, target: replaced, labels: { [ORIGIN_LABEL]: origin } }, signal);
  }
  const updateMask = { paths: ["target", `labels.${ORIGIN_LABEL}`] };
  await client.images.update({ image: record, updateMask }, { signal });
}

/** Creates an image record. Returns false if the name exists already. */
async function createImage(
  client: ContainerdClient,
  image: MessageInitShape<typeof ImageSchema>,
  signal: AbortSignal | undefined,
): Promise<boolean> {
  try {
    await client.images.create({ image }, { signal });
    return true;
  } catch (error) {
    if (error instanceof RuntimeError && error.code === "already-exists") return false;
    throw error;
  }
}

function manifestLabels(manifest: Manifest): Record<string, string> {
  return Object.fromEntries([
    ["containerd.io/gc.ref.content.config", manifest.config.digest],
    ...manifest.layers.map((layer: Descriptor, i) => [`containerd.io/gc.ref.content.l.${i}`, layer.digest]),
  ]);
}

/**
 * Returns containerd's records of the images with this digest in a repository, such as
 * `docker.io/library/nginx`. Images in other repositories are ignored: digests are not secret, so otherwise
 * anyone could run a private image under a permitted name.
 */
export async function recordsOfVersion(
  client: ContainerdClient,
  { repository, digest, signal }: { repository: string; digest: string; signal?: AbortSignal },
): Promise<ImageRecord[]> {
  const filters = [`target.digest==${JSON.stringify(digest)}`];
  const { images } = await client.images.list({ filters }, { signal });
  return images.filter(({ name }) => isInRepository(name, repository));
}

/**
 * Label that marks the images which {@linkcode removeUnusedImages} may delete. The value is `pulled` for an
 * image from a registry, and `replaced` for an old version of an image that was loaded from an archive.
 *
 * Current loaded images and the images of other containerd clients have no such label, because they may not
 * exist in any registry.
 *
 * Images that were built for a service are special. The latest build may be deleted even without the label.
 * An earlier build gets the label only when it is first used, because a recovery loads it before the revision
 * that needs it exists.
 */
const ORIGIN_LABEL = "hypercore.engine/origin";
/**
 * Dummy label. Setting it makes containerd refresh the update time of an image record, which serves as the
 * time of last use.
 */
const USED_LABEL = "hypercore.engine/used";
/**
 * Minimum time since an image was last used before it may be deleted, in milliseconds. This protects a newly
 * pulled or loaded image until the workload or application revision that needs it has been recorded.
 */
export const KEPT_IMAGE_MS = 120_000;

export interface RemoveUnusedOptions {
  /**
   * Called before each deletion. Returns a predicate for the images that may be deleted now, or undefined if
   * enough images have been deleted.
   */
  findGarbage: () => Promise<((image: StoredImage) => boolean) | undefined>;
  nowMs: () => number;
  signal?: AbortSignal;
}

/**
 * Marks images as used by updating their containerd records. A record's update time counts as the image's
 * last use, so that time survives a restart of the agent.
 */
export async function touchImages(
  client: ContainerdClient,
  { isUsed, signal }: { isUsed: (image: StoredImage) => boolean; signal?: AbortSignal },
): Promise<void> {
  for (const image of (await client.images.list({}, { signal })).images) {
    const { name, target } = image;
    if (!(isDeletable(image) || isBuilt(name)) || !isUsed(storedImage(image))) continue;
    // Touch the image's record by writing a single label. Writing all labels could overwrite the origin
    // label, which marks the image as deletable, if the image has been replaced meanwhile. For an older build
    // of a service that has no origin label yet, write that label, so that the image can be deleted later.
    const [label, value] = isDeletable(image) ? [USED_LABEL, "1"] : [ORIGIN_LABEL, "replaced"];
    const request = {
      image: { name, target, labels: { [label]: value } },
      updateMask: { paths: [`labels.${label}`] },
    };
    await ignoreNotFound(client.images.update(request, { signal }));
  }
}

/**
 * Deletes unused images, least recently used first, and returns their names. Keeps the images that were used
 * within the last {@linkcode KEPT_IMAGE_MS}. `used` maps digests to the times of use that {@linkcode
 * touchImages} has not stored yet.
 */
export async function removeUnusedImages(
  client: ContainerdClient,
  { findGarbage, used, nowMs, signal }: RemoveUnusedOptions & { used: ReadonlyMap<string, number> },
): Promise<string[]> {
  const usedAtMs = ({ updatedAt, target }: ImageRecord) =>
    Math.max(updatedAt === undefined ? 0 : timestampMs(updatedAt), used.get(target!.digest) ?? 0);
  const removed: string[] = [];
  for (;;) {
    // Determine again before each deletion which images are unused, because a deletion can take long, and
    // images can be used or replaced meanwhile.
    const isGarbage = await findGarbage();
    if (isGarbage === undefined) break;
    // Find the images that have not been used recently. Take the absolute value of the age: a time of use far
    // in the future was recorded by a wrong clock, and must not protect the image.
    const unused = (await client.images.list({}, { signal })).images.filter(isDeletable).filter((image) =>
      Math.abs(nowMs() - usedAtMs(image)) > KEPT_IMAGE_MS && isGarbage(storedImage(image))
    );
    const [oldest] = unused.sort((a, b) => usedAtMs(a) - usedAtMs(b));
    if (oldest === undefined) break;
    // Waits for the garbage collection, which frees the disk space.
    const request = { name: oldest.name, sync: true };
    await ignoreNotFound(client.images.delete(request, { signal, timeoutMs: NO_TIMEOUT }));
    removed.push(oldest.name);
  }
  return removed;
}

export function storedImage({ name, target, labels }: ImageRecord): StoredImage {
  return { name, digest: target!.digest, isPulled: labels[ORIGIN_LABEL] === "pulled" };
}

function isDeletable({ name, labels }: ImageRecord): boolean {
  return ORIGIN_LABEL in labels || (isBuilt(name) && !name.includes("@"));
}
