import type { MessageInitShape } from "@bufbuild/protobuf";
import type { ImageSchema } from "../../proto/gen/containerd/services/images/v1/images_pb.ts";
import type { ContainerdClient } from "../containerd/client.ts";
import { RuntimeError } from "../lib/errors.ts";
import { ingest, ingestKey } from "./content.ts";
import {
  chainIds,
  type ConfigFile,
  type Descriptor,
  type Document,
  type Manifest,
  parseConfig,
} from "./manifest.ts";
import { isSameArchitecture, type Platform } from "./platform.ts";
import { requireSuitable, type SelectedImage } from "./select.ts";
import { parseReference } from "./reference.ts";
import type { LayerToUnpack } from "./unpack.ts";
import { ORIGIN_LABEL } from "./unused_images.ts";
import type { Wait } from "./retry.ts";
import { syncBlobNames } from "./content_files.ts";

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
    throw new RuntimeError(
      "invalid",
      `Cannot use image "${image}": its configuration names ${config.diffIds.length} layers, its manifest ${manifest.layers.length}`,
    );
  }
  if (manifest.layers.length === 0) {
    throw new RuntimeError("invalid", `Cannot use image "${image}": it has no layers`);
  }
  return config;
}

/** Returns the layers of an image for {@linkcode unpackLayer}, lowest first. */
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
 * Creates or updates containerd's record of an image. Before that, stores the indexes and the manifest, and adds labels that
 * protect the image's configuration, layers and snapshot from garbage collection.
 *
 * If the name referred to another version, that one is kept under its digest. Workloads and earlier revisions of applications may need
 * it, and of a loaded image there may be no other copy.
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
  await client.content.update({
    info: {
      digest: parsed.config.digest,
      labels: { [`containerd.io/gc.ref.snapshot.${snapshotter}`]: chainId },
    },
    updateMask: { paths: [`labels.containerd.io/gc.ref.snapshot.${snapshotter}`] },
  }, { signal });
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
  // Innermost first, so that each index refers to existing content.
  for (const index of image.indexes.toReversed()) {
    await store(index, { "containerd.io/gc.ref.content.m.0": index.next.digest });
  }
  await syncBlobNames(client, signal);
  const top = image.indexes[0] ?? image.manifest;
  const target = { mediaType: top.mediaType, digest: top.digest, size: BigInt(top.bytes.length) };
  // containerd drops labels without a value.
  const record = { name: image.name, target, labels: { [ORIGIN_LABEL]: image.isPulled ? "pulled" : "" } };
  if (await createImage(client, record, signal)) return;
  const { image: previous } = await client.images.get({ name: image.name }, { signal });
  const { target: replaced, labels } = previous!;
  if (replaced!.digest === target.digest) {
    if (image.isPulled) return; // if it was loaded, it still counts as loaded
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
