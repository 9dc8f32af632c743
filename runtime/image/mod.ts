/**
 * Images: pulled from other nodes or by the OCI distribution spec (`pull.ts`, `registry.ts`), or loaded from archives (`load.ts`).
 * Their blobs are in containerd's content store (`content.ts`), their layers in its snapshots (`unpack.ts`).
 * {@linkcode ImageStore} offers all of this to the engine and the agent.
 */

import { timestampMs } from "@bufbuild/protobuf/wkt";
import type { Reclaim } from "../kernel/disk_level.ts";
import type { Image as ImageRecord } from "../../proto/gen/containerd/services/images/v1/images_pb.ts";
import type { ContainerdClient } from "../containerd/client.ts";
import { ignoreNotFound, isNotFound } from "../containerd/errors.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { KeyedLock } from "../lib/locks.ts";
import type { Credentials, CredentialStore } from "./auth.ts";
import { addLabels, hasContent, readContent } from "./content.ts";
import { removeNamelessIngests } from "./content_files.ts";
import { fetchConfig, type PullContext, pullImage } from "./pull.ts";
import { Downloads, LocalBlobs } from "./local_blobs.ts";
import { deleteOrphanedLeases, withLease } from "./lease.ts";
import { loadArchive, type LoadOptions } from "./load.ts";
import type { SharedLogins } from "./logins.ts";
import {
  chainIds,
  type ConfigFile,
  type Descriptor,
  type ImageConfig,
  type Manifest,
  manifestType,
  MAX_CONFIG_BYTES,
  MAX_MANIFEST_BYTES,
} from "./manifest.ts";
import type { Image, ImageMembers, PullProgress, SignatureRule, StoredImage } from "../contract/images.ts";
import { hostPlatform, type Platform, platformName } from "./platform.ts";
import {
  checkConfig,
  layersToUnpack,
  recordsOfVersion,
  removeUnusedImages,
  type RemoveUnusedOptions,
  storedImage,
  touchImages,
} from "./records.ts";
import { parseReference, type Reference, repositoryOf } from "./reference.ts";
import { RegistryClient } from "./registry.ts";
import type { Wait } from "./retry.ts";
import { saveImage } from "./save.ts";
import { selectImage } from "./select.ts";
import { ImageSpace } from "./space.ts";
import { AbortScope, SingleFlight, sleep } from "../lib/async.ts";
import { findLayer, unpackLayer } from "./unpack.ts";

export { type Credentials, dockerConfigCredentials, dockerConfigFile } from "./auth.ts";
export type { LoadOptions } from "./load.ts";
export type { LocalBlobs, OpenBlob } from "./local_blobs.ts";
export type { SharedLogins } from "./logins.ts";
export { isDigest } from "./manifest.ts";
export type { RemoveUnusedOptions } from "./records.ts";
export { isInRepository, parseReference, repositoryOf } from "./reference.ts";
export { StallGuard } from "./retry.ts";
export type * from "../contract/images.ts";

/**
 * Timeout for resolving a tag at a registry, in milliseconds. The caller holds an application's lock during
 * the lookup. The timeout is shorter than the time that other changes wait for that lock, so that a slow
 * registry does not make them fail.
 */
const RESOLVE_MS = 8_000;

export interface ImageStoreOptions {
  client: ContainerdClient;
  snapshotter: string;
  /** Base URLs of mirrors by registry host; mirrors are tried before the registry. */
  mirrors: Readonly<Record<string, readonly string[]>>;
  /** Registries that may use plain HTTP or any certificate. Loopback addresses may always use plain HTTP. */
  insecureRegistries: readonly string[];
  credentials: CredentialStore;
  /** Fraction of a disk's bytes and inodes that images must leave free; none by default. */
  diskReserve?: number;
  /** Stall timeout of a registry connection: maximum time without received data, in milliseconds. */
  stallTimeoutMs?: number;
  /** Waits before a retry; replaced in tests. */
  wait?: Wait;
  /** The platform that images must support; this machine by default. */
  host?: Platform;
}

/** An unpacked image, from which containers can be created. */
export interface UnpackedImage {
  /** Canonical name, such as `docker.io/library/nginx:1`. */
  name: string;
  digest: string;
  /** Chain id of the image's layers. It is also the name of the committed snapshot from which containers are created. */
  chainId: string;
  config: ImageConfig;
}

export interface PullOptions {
  signal?: AbortSignal;
  onProgress?: (progress: PullProgress) => void;
}

export interface EnsureOptions extends PullOptions {
  /** Digest of the index or manifest to use. By default, the digest that the image's name refers to. */
  digest?: string;
  signatures?: readonly SignatureRule[];
}

/** Pulls, loads, lists and removes images in containerd's store. Methods throw {@linkcode RuntimeError}. */
export class ImageStore implements AsyncDisposable {
  readonly #options: ImageStoreOptions;
  readonly #context: PullContext;
  readonly #recent = new RecentImages<UnpackedImage>();
  /**
   * For each image digest, when {@linkcode ensure} last returned it, in milliseconds since the epoch.
   * {@linkcode noteUse} persists and clears these entries.
   */
  readonly #used = new Map<string, number>();
  readonly #flights = new SingleFlight<void, PullProgress>();
  /** Blobs that this node can send to other nodes. */
  readonly blobs: LocalBlobs;

  constructor(options: ImageStoreOptions) {
    this.#options = options;
    const wait = options.wait ?? sleep;
    const downloads = new Downloads();
    this.blobs = new LocalBlobs(options.client, downloads);
    this.#context = {
      client: options.client,
      snapshotter: options.snapshotter,
      diskReserve: options.diskReserve ?? 0,
      host: options.host ?? hostPlatform(),
      registry: this.#registryClient(options.credentials),
      downloads,
      blobs: new KeyedLock(),
      chains: new KeyedLock(),
      wait,
      now: () => performance.now(),
    };
  }

  /** Deletes orphaned containerd leases and downloads of a killed agent process. Call it once, before the first pull. */
  async start(signal?: AbortSignal): Promise<void> {
    await deleteOrphanedLeases(this.#options.client, signal);
    await removeNamelessIngests(this.#options.client, signal);
  }

  /** Enables downloads from other nodes of the cluster. Pulls then prefer these nodes to registries. */
  joinMembers(members: ImageMembers): void {
    this.#context.members = members;
  }

  /**
   * Sets the function that {@linkcode reclaim} calls to free disk space. The function is injected because
   * only the cluster knows which images are still needed.
   */
  whenFull(reclaim: Reclaim): void {
    this.#context.reclaim = reclaim;
  }

  readonly reclaim: Reclaim = async (disk, bytes) => await this.#context.reclaim?.(disk, bytes);

  /** Sets the cluster's logins, which take precedence over the node's own. */
  shareLogins(logins: SharedLogins): void {
    this.#context.registry.shareLogins(logins);
  }

  /**
   * Checks that a registry accepts credentials. Throws `unauthenticated` if it rejects them, and `unavailable` if it does not
   * respond.
   */
  async checkLogin(registry: string, credentials: Credentials, signal?: AbortSignal): Promise<void> {
    using client = this.#registryClient(() => Promise.resolve(credentials));
    await client.check(registry, signal);
  }

  /** Replaces {@linkcode ImageStoreOptions.mirrors} for later pulls. */
  useMirrors(mirrors: ImageStoreOptions["mirrors"]): void {
    this.#context.registry.useMirrors(mirrors);
  }

  #registryClient(credentials: CredentialStore): RegistryClient {
    const { mirrors, insecureRegistries, stallTimeoutMs, wait } = this.#options;
    return new RegistryClient({ mirrors, insecureRegistries, credentials, stallTimeoutMs, wait });
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#context.blobs.idle();
    this.#context.registry[Symbol.dispose]();
  }

  /**
   * Returns the image, pulling and unpacking it if necessary. With `digest`, returns that version of the name's repository, even if
   * the tag refers to a different image on this node or in the registry. Throws RuntimeError, also if the image does not satisfy the
   * rules in `signatures`.
   */
  async ensure(text: string, options: EnsureOptions = {}): Promise<UnpackedImage> {
    const reference = parseReference(text);
    const { signatures: rules = [], signal } = options;
    if (rules.length === 0) return await this.#ensure(reference, options);
    const { checkSignatures } = await import("./signature_check.ts");
    const { client, registry } = this.#context;
    const check = (digest: string) => {
      return checkSignatures({ reference, digest }, rules, { client, registry, signal });
    };
    // Check the signatures of the expected digest before the download. If the tag turns out to point at
    // another digest after the download, that digest is checked too.
    const expected = options.digest ?? reference.digest ?? await this.#currentDigest(reference, signal);
    let labels = await check(expected);
    const image = await this.#ensure(reference, options);
    if (image.digest !== expected) labels = await check(image.digest);
    await addLabels(client, image.digest, { labels, signal });
    return image;
  }

  async #ensure(reference: Reference, options: EnsureOptions): Promise<UnpackedImage> {
    const { name } = reference;
    const { digest = reference.digest, signal } = options;
    if (digest === undefined) {
      return await this.#unpacked(await this.#record(name, signal), signal) ??
        await this.#pull(reference, options);
    }
    const version = { repository: repositoryOf(reference), digest, signal };
    for (const record of await recordsOfVersion(this.#options.client, version)) {
      const image = await this.#unpacked(record, signal);
      if (image !== undefined) return { ...image, name };
    }
    return { ...await this.#pullVersion(reference, digest, options), name };
  }

  /**
   * Checks that an image is available for this node's platform, without downloading any layer. Otherwise
   * throws like {@linkcode ensure}.
   */
  async checkPlatform(text: string, options: { digest?: string; signal: AbortSignal }): Promise<void> {
    await this.#config(text, options);
  }

  /** Returns the paths that an image declares with `VOLUME`, without downloading any layer. Throws like {@linkcode ensure}. */
  async declaredVolumes(text: string, options: { digest?: string; signal: AbortSignal }): Promise<string[]> {
    return Object.keys((await this.#config(text, options)).config.Volumes ?? {});
  }

  async #config(text: string, options: { digest?: string; signal: AbortSignal }): Promise<ConfigFile> {
    const reference = parseReference(text);
    const { digest = reference.digest, signal } = options;
    const records = digest === undefined
      ? [await this.#record(reference.name, signal)]
      : await recordsOfVersion(this.#options.client, { repository: repositoryOf(reference), digest, signal });
    for (const record of records) {
      const content = record && await this.#readManifest(record, signal);
      if (content !== undefined) return content.config;
    }
    return await fetchConfig(this.#context, { ...reference, digest }, signal);
  }

  /**
   * Returns the digest to which the registry resolves an image reference. Throws `unavailable` if the
   * registry does not respond in time.
   */
  async resolve(text: string, signal?: AbortSignal): Promise<string> {
    const reference = parseReference(text);
    using deadline = new AbortScope([signal], { timeoutMs: RESOLVE_MS, ignoresStalls: true });
    try {
      return await this.#context.registry.resolve(reference, deadline.signal);
    } catch (cause) {
      if (signal?.aborted || !deadline.signal.aborted) throw cause;
      const reason = `no usable response within ${RESOLVE_MS / 1000} s`;
      throw cannot(`reach registry "${reference.registry}"`, "unavailable", reason, { cause });
    }
  }

  /** Returns the digest that a tag refers to on this node or, if the image is missing here, in the registry. */
  async #currentDigest(reference: Reference, signal?: AbortSignal): Promise<string> {
    const record = await this.#record(reference.name, signal);
    if (record?.target !== undefined) return record.target.digest;
    return (await this.#context.registry.manifest(reference, reference.tag!, { signal })).digest;
  }

  /**
   * Pulls an image even if it exists on this node, and replaces the local image. With `digest`, pulls the image with this digest,
   * regardless of the digest to which the tag refers in the registry.
   */
  async pull(text: string, options: PullOptions & { digest?: string } = {}): Promise<Image> {
    const reference = parseReference(text);
    const { digest = reference.digest } = options;
    const { name } = await this.#pull({ ...reference, digest }, options);
    return await this.get(name, options.signal);
  }

  /**
   * Loads the images of an archive (OCI layout or docker-archive; uncompressed, gzip or zstd). `name` replaces the names in the
   * archive. Without a tag, it is a repository in which the images keep their tags. With a tag, it is allowed only for an archive
   * with a single image. The archive may omit blobs that {@linkcode findBlobs} reports as available.
   */
  async load(
    archive: AsyncIterable<Uint8Array>,
    options: LoadOptions = {},
  ): Promise<Image[]> {
    const names = await loadArchive(this.#context, archive, options);
    return await Promise.all(names.map((name) => this.get(name, options.signal)));
  }

  /**
   * Returns the digests of an image's manifest and config for this node's platform. Pulls the image if
   * necessary, and throws like {@linkcode ensure}.
   */
  async variant(
    text: string,
    options: { digest: string; signal: AbortSignal },
  ): Promise<{ manifestDigest: string; configDigest: string }> {
    await this.ensure(text, options);
    const repository = repositoryOf(parseReference(text));
    for (const record of await recordsOfVersion(this.#options.client, { ...options, repository })) {
      const content = await this.#readManifest(record, options.signal);
      if (content) {
        return { manifestDigest: content.manifestDigest, configDigest: content.manifest.config.digest };
      }
    }
    throw cannot(`read image "${text}"`, "not-found", "it was removed meanwhile");
  }

  /**
   * Streams an image as an archive that {@linkcode load} accepts, with blobs from this node and other nodes.
   * See `saveImage`.
   */
  save(digest: string, options: { name: string; signal: AbortSignal }): AsyncIterable<Uint8Array> {
    return saveImage({ blobs: this.blobs, members: this.#context.members }, { digest, ...options });
  }

  /** Returns the subset of the digests whose blobs are complete on this node or another one. */
  async findBlobs(digests: readonly string[], signal?: AbortSignal): Promise<string[]> {
    const present = new Set(await this.blobs.present(digests, signal));
    const missing = digests.filter((digest) => !present.has(digest));
    const { members } = this.#context;
    await Promise.all(missing.map(async (digest) => {
      const found = await members?.find(digest, [digest], { isStarting: false, signal });
      if (await found?.has(digest)) present.add(digest);
    }));
    return [...present];
  }

  /**
   * Returns a map from blob digest to diff id for all layers of the named images. Images that this node lacks
   * are skipped.
   */
  async layersOf(names: readonly string[], signal?: AbortSignal): Promise<Map<string, string>> {
    const layers = new Map<string, string>();
    for (const name of names) {
      const record = await this.#record(name, signal);
      const content = record && await this.#readManifest(record, signal);
      for (const { descriptor, diffId } of content ? layersToUnpack(content.manifest, content.config) : []) {
        layers.set(descriptor.digest, diffId);
      }
    }
    return layers;
  }

  async list(signal?: AbortSignal): Promise<Image[]> {
    const { images } = await this.#options.client.images.list({}, { signal });
    return await Promise.all(images.map((record) => this.#describe(record, signal)));
  }

  /** Returns the names and digests of all images with one call. {@linkcode list} also reads the manifest and config of each. */
  async names(): Promise<StoredImage[]> {
    const { images } = await this.#options.client.images.list({});
    return images.map(storedImage);
  }

  /** Returns an image of this node. Throws `not-found`. */
  async get(text: string, signal?: AbortSignal): Promise<Image> {
    const { name } = parseReference(text);
    const record = await this.#record(name, signal);
    if (record === undefined) throw notHere(name);
    return await this.#describe(record, signal);
  }

  /**
   * Removes an image by its name, and waits until its content is deleted. Content that other images or containers use is kept.
   * Throws `not-found`.
   */
  async remove(text: string, signal?: AbortSignal): Promise<void> {
    const { name } = parseReference(text);
    try {
      await this.#options.client.images.delete({ name, sync: true }, { signal });
    } catch (error) {
      throw isNotFound(error) ? notHere(name, error) : error;
    }
  }

  /** Deletes unused images, see {@linkcode removeUnusedImages}. */
  removeUnused(options: RemoveUnusedOptions): Promise<string[]> {
    return removeUnusedImages(this.#options.client, { ...options, used: this.#used });
  }

  /**
   * Updates the stored time of last use for the images that `isNeeded` selects, and for the images that
   * {@linkcode ensure} has returned since the previous call. Call this regularly.
   */
  async noteUse(isNeeded: (image: StoredImage) => boolean, signal?: AbortSignal): Promise<void> {
    const noted = new Map(this.#used);
    const isUsed = (image: StoredImage) => noted.has(image.digest) || isNeeded(image);
    await touchImages(this.#options.client, { isUsed, signal });
    for (const digest of noted.keys()) this.#used.delete(digest);
  }

  /**
   * Pulls the image with the given digest. Registers it under the digest instead of the tag, because the tag in `reference` may
   * refer to another image.
   */
  async #pullVersion(
    reference: Reference,
    digest: string,
    options: PullOptions,
  ): Promise<UnpackedImage> {
    if (reference.digest !== undefined) return await this.#pull(reference, options);
    const { registry, repository, name } = reference;
    try {
      return await this.#pull(parseReference(`${registry}/${repository}@${digest}`), options);
    } catch (error) {
      if (!(error instanceof RuntimeError) || error.code === "canceled") throw error;
      const { code, action = "pull it", reason } = error;
      const why = `it is not on this node, and the node cannot ${action}: ${reason}`;
      throw cannot(`use image "${name}" in the version ${digest}`, code, why, { cause: error });
    }
  }

  async #pull(reference: Reference, options: PullOptions): Promise<UnpackedImage> {
    await this.#flights.join(
      reference.name,
      (flight) => pullImage(this.#context, reference, flight),
      options,
    );
    const record = await this.#record(reference.name, options.signal);
    const image = await this.#unpacked(record, options.signal);
    if (image === undefined) {
      throw cannot(`pull image "${reference.name}"`, "failed", "it was removed during the pull");
    }
    return image;
  }

  /**
   * Returns an image, unpacking it if necessary. Returns undefined if the image, or content that is necessary to unpack it, is
   * missing.
   */
  async #unpacked(
    record: ImageRecord | undefined,
    signal?: AbortSignal,
  ): Promise<UnpackedImage | undefined> {
    if (record === undefined) return undefined;
    const { name, target } = record;
    const { digest } = target!;
    this.#used.set(digest, Date.now());
    const recent = this.#recent.get(digest);
    if (recent !== undefined && await this.#isUnpacked(recent.chainId, signal)) return { ...recent, name };
    const content = await this.#readManifest(record, signal);
    if (content === undefined) return undefined;
    const chainId = chainIds(content.config.diffIds).at(-1)!;
    const image = { name, digest, chainId, config: content.config.config };
    if (!await this.#isUnpacked(chainId, signal) && !await this.#unpackHere({ ...content, name }, signal)) {
      return undefined;
    }
    this.#recent.add(image);
    return image;
  }

  async #isUnpacked(chainId: string, signal?: AbortSignal): Promise<boolean> {
    const { client, snapshotter } = this.#options;
    return await ignoreNotFound(client.snapshots.stat({ snapshotter, key: chainId }, { signal })) !==
      undefined;
  }

  async #unpackHere(
    content: { name: string; manifest: Manifest; config: ConfigFile },
    signal?: AbortSignal,
  ): Promise<boolean> {
    return await withLease(this.#options.client, async (leaseId) => {
      const { client, snapshotter, chains } = this.#context;
      const space = new ImageSpace(this.#context, `unpack image "${content.name}"`);
      const context = { client, snapshotter, chains, space, leaseId, signal };
      for (const layer of layersToUnpack(content.manifest, content.config)) {
        if (await findLayer(context, layer.chainId) !== undefined) continue;
        if (!await hasContent(client, layer.descriptor.digest, signal)) return false;
        await unpackLayer(context, layer);
      }
      return true;
    }, signal);
  }

  async #record(name: string, signal?: AbortSignal): Promise<ImageRecord | undefined> {
    return (await ignoreNotFound(this.#options.client.images.get({ name }, { signal })))?.image;
  }

  /**
   * Returns an image's manifest and configuration for this platform; undefined if content is missing, e.g. after a partial
   * removal.
   */
  async #readManifest(
    { name: image, target }: ImageRecord,
    signal?: AbortSignal,
  ): Promise<
    { manifest: Manifest; manifestDigest: string; manifestBytes: number; config: ConfigFile } | undefined
  > {
    const { client, host } = this.#context;
    const document = async ({ digest, mediaType }: Pick<Descriptor, "digest" | "mediaType">) => {
      const bytes = await readContent(client, digest, { maxBytes: MAX_MANIFEST_BYTES, signal });
      return { bytes, digest, mediaType: manifestType(bytes, mediaType, image) };
    };
    const readConfig = ({ config }: Manifest) =>
      readContent(client, config.digest, { maxBytes: MAX_CONFIG_BYTES, signal });
    try {
      const source = { document, config: readConfig, isSparse: true };
      const selected = await selectImage(await document(target!), { image, host, source });
      const { parsed: manifest, bytes, digest } = selected.manifest;
      const config = checkConfig(await readConfig(manifest), { image, host, selected });
      return { manifest, manifestDigest: digest, manifestBytes: bytes.length, config };
    } catch (error) {
      if (isNotFound(error)) return undefined;
      throw error;
    }
  }

  async #describe(record: ImageRecord, signal?: AbortSignal): Promise<Image> {
    const content = await this.#readManifest(record, signal).catch((error) => {
      // Images that other containerd clients have pulled are listed even if they cannot run on this platform.
      if (error instanceof RuntimeError && error.code === "invalid") return undefined;
      throw error;
    });
    const blobs = content === undefined ? [] : [content.manifest.config, ...content.manifest.layers];
    return {
      name: record.name,
      digest: record.target!.digest,
      sizeBytes: blobs.reduce((sum, blob) => sum + blob.size, content?.manifestBytes ?? 0),
      createdAtMs: record.createdAt === undefined ? 0 : timestampMs(record.createdAt),
      platform: content === undefined ? "" : platformName(content.config.platform),
    };
  }
}

function notHere(name: string, cause?: unknown): RuntimeError {
  return cannot(`find image "${name}"`, "not-found", "it is not on this node", { cause });
}

/** Maximum number of images in a {@linkcode RecentImages}. Beyond it, the oldest is evicted. */
export const MAX_RECENT_IMAGES = 64;

/** Cache of unpacked images by digest. Avoids reading an image's manifest for each new container. */
export class RecentImages<I extends { digest: string }> {
  readonly #images = new Map<string, I>();

  get(digest: string): I | undefined {
    return this.#images.get(digest);
  }

  /** Adds an image. Beyond {@linkcode MAX_RECENT_IMAGES}, evicts the least recently added one. */
  add(image: I): void {
    this.#images.delete(image.digest);
    this.#images.set(image.digest, image);
    const [oldest] = this.#images.keys();
    if (this.#images.size > MAX_RECENT_IMAGES) this.#images.delete(oldest);
  }
}
