import { createHash } from "node:crypto";
import { formatSize } from "../kernel/disk_level.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { type KeyedLock, Semaphore } from "../lib/locks.ts";
import { hasContent, ingest, ingestKey, readContent } from "./content.ts";
import type { Downloads } from "./local_blobs.ts";
import type { Endpoint } from "./endpoints.ts";
import { withLease } from "./lease.ts";
import {
  type ConfigFile,
  type Descriptor,
  type Document,
  manifestType,
  MAX_CONFIG_BYTES,
  MAX_MANIFEST_BYTES,
} from "./manifest.ts";
import type { ImageMembers, MemberBlobs, PullProgress } from "../contract/images.ts";
import type { Platform } from "./platform.ts";
import { checkConfig, type ImageToRegister, layersToUnpack, registerImage } from "./records.ts";
import { type Reference, repositoryOf } from "./reference.ts";
import type { RegistryClient } from "./registry.ts";
import type { Wait } from "./retry.ts";
import { type SelectedImage, selectImage } from "./select.ts";
import { ImageSpace, type SpaceContext } from "./space.ts";
import { labelLayer, unpackLayer } from "./unpack.ts";

/** Maximum number of concurrent downloads per pull. */
const MAX_PARALLEL_DOWNLOADS = 4;
/**
 * Maximum number of attempts at a pull. A pull is retried only if the registry has failed, and another node
 * that may have the image did not respond.
 */
const MAX_ATTEMPTS = 3;

/** Dependencies that all image pulls of an image store share. */
export interface PullContext extends SpaceContext {
  snapshotter: string;
  /** The platform that images must support. */
  host: Platform;
  registry: RegistryClient;
  /** Other nodes of the cluster, from which images can be downloaded. Absent until this node has joined the cluster. */
  members?: ImageMembers;
  downloads: Downloads;
  /** Serializes downloads per blob digest. */
  blobs: KeyedLock;
  /** Serializes unpacking per chain id. */
  chains: KeyedLock;
  wait: Wait;
  now: () => number;
}

/**
 * Pulls an image: resolves the reference to this platform's manifest, downloads configuration and layers from other nodes or the
 * registry, unpacks the layers from the lowest to the highest, and registers the image. During the pull, a lease protects the data
 * from garbage collection. If the pull fails or is aborted, the data is garbage-collected.
 */
export function pullImage(
  context: PullContext,
  reference: Reference,
  options: { signal?: AbortSignal; onProgress?: (progress: PullProgress) => void },
): Promise<void> {
  return withLease(context.client, async (leaseId) => {
    for (let attempt = 1;; attempt++) {
      const failure = new AbortController();
      const signal = options.signal ? AbortSignal.any([options.signal, failure.signal]) : failure.signal;
      const pull = new Pull(context, { reference, leaseId, signal, onProgress: options.onProgress });
      try {
        return await pull.run();
      } catch (error) {
        // Abort the other downloads after the first failure. They must end before the containerd lease that
        // protects their data is deleted.
        failure.abort(error);
        await pull.settled();
        if (options.signal?.aborted) {
          throw cannot(`pull image "${reference.name}"`, "canceled", "canceled", { cause: error });
        }
        if (!pull.isRetryable || attempt === MAX_ATTEMPTS) throw error;
      }
    }
  }, options.signal);
}

/**
 * Returns the configuration of an image's variant for this platform. Runs the first steps of {@linkcode pullImage} and
 * throws the same errors, but downloads no layers and registers no image.
 */
export function fetchConfig(
  context: PullContext,
  reference: Reference,
  signal: AbortSignal,
): Promise<ConfigFile> {
  return withLease(
    context.client,
    (leaseId) => new Pull(context, { reference, leaseId, signal }).fetchConfig(),
    signal,
  );
}

interface PullRequest {
  reference: Reference;
  leaseId: string;
  signal: AbortSignal;
  onProgress?: (progress: PullProgress) => void;
}

class Pull {
  readonly #work: Promise<unknown>[] = [];
  readonly #source: ImageSource;
  readonly #space: ImageSpace;

  constructor(readonly context: PullContext, readonly request: PullRequest) {
    this.#source = new ImageSource(context, request);
    this.#space = new ImageSpace(context, `pull image "${request.reference.name}"`);
  }

  async run(): Promise<void> {
    const { context, request } = this;
    const { client, snapshotter, chains, host, wait } = context;
    const { leaseId, signal } = request;
    const { top, image } = await this.#resolve();
    const { parsed } = image.manifest;
    const blobs = new Map([parsed.config, ...parsed.layers].map((blob) => [blob.digest, blob]));
    const progress = new Map(
      [...blobs.values()].map((blob) => [
        blob.digest,
        new BlobProgress(blob.digest, blob.size, { report: request.onProgress, now: context.now }),
      ]),
    );
    using _plan = context.downloads.plan(blobs.values());
    await this.#source.findBlobs(top, [...blobs.keys()]);
    await this.#fetch(parsed.config, progress.get(parsed.config.digest)!);
    const config = checkConfig(await this.#readConfig(parsed.config), {
      image: image.name,
      host,
      selected: image,
    });
    await this.#requireSpace([...blobs.values()]);
    const layers = layersToUnpack(parsed, config);
    const slots = new Semaphore(MAX_PARALLEL_DOWNLOADS);
    const downloads = new Map<string, Promise<void>>();
    for (const { descriptor } of layers) {
      if (downloads.has(descriptor.digest)) continue;
      const download = slots.run(() => this.#fetch(descriptor, progress.get(descriptor.digest)!));
      downloads.set(descriptor.digest, download);
      this.#work.push(download.catch(() => undefined));
    }
    const anyFailure = Promise.all(downloads.values());
    anyFailure.catch(() => undefined);
    for (const layer of layers) {
      await Promise.race([downloads.get(layer.descriptor.digest), rejectionOf(anyFailure)]);
      const blob = progress.get(layer.descriptor.digest)!;
      blob.status("unpacking");
      await labelLayer(client, layer, signal);
      await unpackLayer({ client, snapshotter, chains, space: this.#space, leaseId, signal }, layer);
      blob.status("done");
    }
    await registerImage({ ...image, config, isPulled: true }, { client, snapshotter, leaseId, wait, signal });
  }

  async fetchConfig(): Promise<ConfigFile> {
    const { image } = await this.#resolve();
    const config = await this.#config(image.manifest.parsed.config, { onlyMembers: false });
    return checkConfig(config, { image: image.name, host: this.context.host, selected: image });
  }

  /**
   * Whether repeating the failed pull may succeed. That is so if the registry has failed, and a node that may
   * have the image did not respond.
   */
  get isRetryable(): boolean {
    return this.#source.isRetryable;
  }

  /** Resolves once no download of this pull is running. */
  async settled(): Promise<void> {
    await Promise.all(this.#work);
  }

  /** Selects the image for this platform. Also returns `top`, the digest of the index or manifest to which the reference refers. */
  async #resolve(): Promise<
    { top: string; image: Omit<ImageToRegister, "config" | "isPulled"> & SelectedImage }
  > {
    const { host } = this.context;
    const { name } = this.request.reference;
    const top = await this.#source.top();
    const select = (from: { onlyMembers: boolean }) =>
      selectImage(top, {
        image: name,
        host,
        source: {
          document: ({ digest }) => this.#source.document(digest, from),
          config: ({ config }) => this.#config(config, from),
          isSparse: from.onlyMembers,
        },
      });
    // If the image's index came from another node, first select among the platform variants that other nodes
    // have. The index of an image that was loaded from an archive can list variants that exist neither on a
    // node nor in a registry.
    const onlyMembers = this.#source.isFromMembers(top.digest);
    const selected = await select({ onlyMembers }).catch((error) => {
      if (!onlyMembers || this.request.signal.aborted) throw error;
      return select({ onlyMembers: false });
    });
    return { top: top.digest, image: { name, ...selected } };
  }

  /**
   * Checks the sizes of an image's blobs before their download. Throws `invalid` for an implausible layer size, and `exhausted` if
   * the disk has no space for the missing blobs.
   */
  async #requireSpace(blobs: readonly Descriptor[]): Promise<void> {
    const { reference, signal } = this.request;
    let missingBytes = 0;
    for (const { digest, size } of blobs) {
      if (size > MAX_LAYER_BYTES) {
        const reason = `layer ${digest} has ${formatSize(size)}, and ${
          formatSize(MAX_LAYER_BYTES)
        } is the limit`;
        throw cannot(`pull image "${reference.name}"`, "invalid", reason);
      }
      if (!await hasContent(this.context.client, digest, signal)) missingBytes += size;
    }
    await this.#space.require(missingBytes, UNPACKED_FACTOR * missingBytes);
  }

  /**
   * Downloads a blob into the content store unless it exists. Waits while another pull downloads the same
   * blob.
   */
  #fetch(descriptor: Descriptor, progress: BlobProgress): Promise<void> {
    const { client, blobs, downloads, wait } = this.context;
    const { reference, leaseId, signal } = this.request;
    const { digest, size } = descriptor;
    const store = async (options: { fromRegistry: boolean }) => {
      let isEarlier = true;
      return await ingest({
        client,
        leaseId,
        wait,
        signal,
        ref: ingestKey(digest),
        size,
        digest,
        labels: { [`containerd.io/distribution.source.${reference.registry}`]: reference.repository },
        source: (offset) =>
          this.#space.whileFitting(this.#source.blob(descriptor, { ...options, offset }), size - offset),
        onOffset: (offset) => {
          if (isEarlier) progress.status("downloading");
          progress.bytes(offset, { isEarlier });
          downloads.stored(digest, offset);
          isEarlier = false;
        },
      });
    };
    return blobs.run(digest, async () => {
      const { existed } = await store({ fromRegistry: false }).catch((error) => {
        // Another node may have sent damaged data, so the blob is downloaded from the registry instead.
        const lacksSpace = error instanceof RuntimeError && error.code === "exhausted";
        if (signal.aborted || lacksSpace || !this.#source.isFromMembers(digest)) throw error;
        return store({ fromRegistry: true });
      });
      downloads.stored(digest, size);
      progress.status(existed ? "exists" : "downloaded");
    }, { signal });
  }

  /** Downloads an image configuration without reporting progress. */
  async #config(config: Descriptor, from: { onlyMembers: boolean }): Promise<Uint8Array> {
    await this.#source.findPart(config.digest, from);
    await this.#fetch(config, new BlobProgress(config.digest, config.size, { now: this.context.now }));
    return await this.#readConfig(config);
  }

  async #readConfig({ digest }: Descriptor): Promise<Uint8Array> {
    const { signal } = this.request;
    return await readContent(this.context.client, digest, { maxBytes: MAX_CONFIG_BYTES, signal });
  }
}

/** Returns a promise that rejects if `promise` rejects, and otherwise stays pending. */
function rejectionOf(promise: Promise<unknown>): Promise<never> {
  return new Promise((_, reject) => promise.catch(reject));
}

export interface ImageSourceOptions {
  registry: RegistryClient;
  members?: ImageMembers;
}

/** Reads the content of an image during a pull, from other nodes if they have it, otherwise from its registry. */
class ImageSource {
  readonly #options: ImageSourceOptions;
  readonly #image: { reference: Reference; signal: AbortSignal };
  /** Digests of the blobs that were read at least partially from another node. */
  readonly #fromMembers = new Set<string>();
  /**
   * Results of the searches for blobs on other nodes, oldest first. Each result covers only the blobs that
   * were searched for.
   */
  readonly #searches: MemberBlobs[] = [];
  #hasRegistryFailed = false;
  /** Registry endpoint that returned the most recently read manifest or index. */
  #endpoint: Endpoint | undefined;

  constructor(options: ImageSourceOptions, image: { reference: Reference; signal: AbortSignal }) {
    this.#options = options;
    this.#image = image;
  }

  /**
   * Returns the manifest or index to which the image reference refers. A tag is always resolved by the
   * registry. A digest is fetched from another node if one has the image in the same repository, and
   * otherwise from the registry.
   */
  async top(): Promise<Document> {
    const { digest, tag } = this.#image.reference;
    if (digest === undefined) return await this.#fromRegistry(tag!);
    await this.findPart(digest, { onlyMembers: false });
    const repository = repositoryOf(this.#image.reference);
    return await this.#documentOfMembers(digest, repository) ?? await this.#fromRegistry(digest);
  }

  /**
   * Fetches an image manifest or index by its digest, from another node or else from the registry. With
   * `onlyMembers`, throws `not-found` if no node has it.
   */
  async document(digest: string, from: { onlyMembers: boolean }): Promise<Document> {
    await this.findPart(digest, from);
    const document = await this.#documentOfMembers(digest);
    // containerd on the other node can collect an unreferenced manifest between the search and the read.
    if (document === undefined && from.onlyMembers) throw this.#notOnMembers(digest);
    return document ?? await this.#fromRegistry(digest);
  }

  /**
   * Finds other nodes from which an image's index, manifest or configuration can be downloaded. Searches only
   * if the image reference has a digest. With `onlyMembers`, throws `not-found` if no node has it.
   */
  async findPart(digest: string, { onlyMembers }: { onlyMembers: boolean }): Promise<void> {
    const { digest: top } = this.#image.reference;
    if (top !== undefined) await this.#search(top, [digest], { isStarting: false });
    if (onlyMembers && !await this.#members?.has(digest)) throw this.#notOnMembers(digest);
  }

  #notOnMembers(digest: string): RuntimeError {
    const { name } = this.#image.reference;
    return cannot(`pull image "${name}"`, "not-found", `no reachable node has ${digest}`);
  }

  /** Finds other nodes that can provide blobs of the image. `top` is the digest of the image's index or manifest. */
  async findBlobs(top: string, digests: readonly string[]): Promise<void> {
    await this.#search(top, digests, { isStarting: true });
  }

  async #search(top: string, digests: readonly string[], options: { isStarting: boolean }): Promise<void> {
    const found = await this.#options.members?.find(top, digests, { ...options, signal: this.#image.signal });
    if (found !== undefined) this.#searches.push(found);
  }

  get #members(): MemberBlobs | undefined {
    return this.#searches.at(-1);
  }

  /**
   * Streams a blob from `offset` to its end, without verifying the data. Reads as much as possible from other nodes, and the rest
   * from the registry. With `fromRegistry`, uses only the registry. If the registry fails after other nodes have sent data, tries
   * these nodes again, because they may only have been busy. A chunk is valid only until the next one is requested.
   */
  async *blob(
    descriptor: Descriptor,
    { offset, fromRegistry }: { offset: number; fromRegistry: boolean },
  ): AsyncIterable<Uint8Array> {
    const { digest, size } = descriptor;
    const { signal } = this.#image;
    let position = offset;
    for (let start = position;; start = position) {
      const members = fromRegistry ? undefined : this.#members;
      for await (const chunk of members?.read(digest, { offset: position, endBytes: size, signal }) ?? []) {
        this.#fromMembers.add(digest);
        position += chunk.length;
        yield chunk;
      }
      if (position === size) return;
      const hasProgress = position > start;
      try {
        for await (const chunk of this.#blobOfRegistry(descriptor, position)) {
          position += chunk.length;
          yield chunk;
        }
        return;
      } catch (error) {
        if (signal.aborted) throw error;
        this.#hasRegistryFailed = true;
        if (!hasProgress) throw error;
      }
    }
  }

  async *#blobOfRegistry(descriptor: Descriptor, offset: number): AsyncIterable<Uint8Array> {
    const { reference, signal } = this.#image;
    const endpoint = this.#endpoint ?? await this.#findEndpoint();
    yield* this.#options.registry.blob(reference, descriptor, {
      endpoint,
      offset,
      reusesMemory: true,
      signal,
    });
  }

  get isRetryable(): boolean {
    return this.#hasRegistryFailed && this.#searches.some(({ isIncomplete }) => isIncomplete);
  }

  /** Reports whether a blob was read at least partially from another node. */
  isFromMembers(digest: string): boolean {
    return this.#fromMembers.has(digest);
  }

  async #documentOfMembers(digest: string, repository?: string): Promise<Document | undefined> {
    const { reference: { name }, signal } = this.#image;
    const chunks: BlobPart[] = [];
    const hash = createHash("sha256");
    // The manifest's size is unknown, so read up to the maximum size, and stop as soon as the hash of the
    // received bytes matches the digest.
    const range = { offset: 0, endBytes: MAX_MANIFEST_BYTES, repository, signal };
    for await (const chunk of this.#members?.read(digest, range) ?? []) {
      chunks.push(chunk as Uint8Array<ArrayBuffer>);
      if (`sha256:${hash.update(chunk).copy().digest("hex")}` !== digest) continue;
      this.#fromMembers.add(digest);
      const bytes = new Uint8Array(await new Blob(chunks).arrayBuffer());
      return { bytes, digest, mediaType: manifestType(bytes, "", name) };
    }
    return undefined;
  }

  async #fromRegistry(target: string): Promise<Document> {
    const { reference, signal } = this.#image;
    const endpoint = this.#endpoint;
    try {
      const document = await this.#options.registry.manifest(reference, target, { endpoint, signal });
      this.#endpoint = document.endpoint;
      return document;
    } catch (error) {
      this.#hasRegistryFailed = true;
      throw error;
    }
  }

  /** Returns an endpoint (the registry or a mirror) that has the image. */
  async #findEndpoint(): Promise<Endpoint> {
    const { digest, tag } = this.#image.reference;
    await this.#fromRegistry(digest ?? tag!);
    return this.#endpoint!;
  }
}

/** Minimum interval between the progress reports for one blob, in milliseconds. */
const REPORT_INTERVAL_MS = 100;
const RATE_WINDOW_MS = 1_000;

/**
 * Reports the progress of a blob: every change of status, and the received bytes at most ten times per
 * second.
 */
export class BlobProgress {
  #bytes = 0;
  #status: PullProgress["status"] = "waiting";
  #reportedAtMs = -Infinity;
  #windowStartMs: number;
  #windowBytes = 0;
  #rate = 0;

  constructor(
    readonly digest: string,
    readonly totalBytes: number,
    readonly options: { report?: (progress: PullProgress) => void; now: () => number },
  ) {
    this.#windowStartMs = options.now();
    this.#report();
  }

  /**
   * Sets the number of received bytes. Set `isEarlier` if the bytes come from an earlier, interrupted pull,
   * so that they do not count toward the transfer rate.
   */
  bytes(bytes: number, options: { isEarlier?: boolean } = {}): void {
    const nowMs = this.options.now();
    if (!options.isEarlier) this.#windowBytes += bytes - this.#bytes;
    this.#bytes = bytes;
    const elapsedMs = nowMs - this.#windowStartMs;
    if (elapsedMs >= RATE_WINDOW_MS) {
      this.#rate = Math.round(this.#windowBytes * 1000 / elapsedMs);
      this.#windowStartMs = nowMs;
      this.#windowBytes = 0;
    }
    if (nowMs - this.#reportedAtMs >= REPORT_INTERVAL_MS) this.#report();
  }

  status(status: PullProgress["status"]): void {
    if (status === this.#status) return;
    this.#status = status;
    if (status !== "waiting" && status !== "downloading") this.#bytes = this.totalBytes;
    this.#report();
  }

  #report(): void {
    this.#reportedAtMs = this.options.now();
    this.options.report?.({
      digest: this.digest,
      status: this.#status,
      bytes: this.#bytes,
      totalBytes: this.totalBytes,
      bytesPerSecond: this.#status === "downloading" ? this.#rate : 0,
    });
  }
}

/**
 * Maximum size of a layer in bytes, which is more than any known registry accepts. A larger layer makes the
 * pull fail.
 */
export const MAX_LAYER_BYTES = 128 * 2 ** 30;

/**
 * Estimated disk space for a layer and its unpacked files, as a multiple of the blob's size. Manifests do not
 * state the unpacked size.
 */
const UNPACKED_FACTOR = 4;
