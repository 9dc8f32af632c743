import { type KeyedLock, Semaphore } from "../lib/locks.ts";
import type { ContainerdClient } from "../containerd/client.ts";
import { RuntimeError } from "../lib/errors.ts";
import { addLabels, ingest, ingestKey, readContent } from "./content.ts";
import type { Downloads } from "./downloads.ts";
import { ImageSource } from "./image_source.ts";
import { withLease } from "./lease.ts";
import type { ImageMembers } from "./members.ts";
import { type Descriptor, MAX_CONFIG_BYTES } from "./manifest.ts";
import type { PullProgress } from "./types.ts";
import type { Platform } from "./platform.ts";
import { BlobProgress } from "./progress.ts";
import type { Reference } from "./reference.ts";
import { checkConfig, type ImageToRegister, layersToUnpack, registerImage } from "./records.ts";
import type { RegistryClient } from "./registry.ts";
import type { Wait } from "./retry.ts";
import { type MakeRoom, requireRoom } from "./disk_space.ts";
import { type SelectedImage, selectImage } from "./select.ts";
import { type UnpackContext, unpackLayer } from "./unpack.ts";

/** Maximum number of concurrent downloads per pull. */
export const MAX_PARALLEL_DOWNLOADS = 4;

/** Shared dependencies of all pulls of a store. */
export interface PullContext {
  client: ContainerdClient;
  snapshotter: string;
  /** The platform that images must support. */
  host: Platform;
  registry: RegistryClient;
  /** Other nodes of the cluster, from which images can be downloaded. Absent until this node has joined the cluster. */
  members?: ImageMembers;
  /** Called if the disk has no space for an image. */
  makeRoom?: MakeRoom;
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
    const failure = new AbortController();
    const signal = options.signal ? AbortSignal.any([options.signal, failure.signal]) : failure.signal;
    const pull = new Pull(context, { reference, leaseId, signal, onProgress: options.onProgress });
    try {
      await pull.run();
    } catch (error) {
      // The first failure aborts the other downloads, which must end before the lease is deleted.
      failure.abort(error);
      await pull.settled();
      if (options.signal?.aborted) {
        throw new RuntimeError("canceled", `Cannot pull image "${reference.name}": canceled`, {
          cause: error,
        });
      }
      throw error;
    }
  }, options.signal);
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

  constructor(readonly context: PullContext, readonly request: PullRequest) {
    this.#source = new ImageSource(context, request);
  }

  async run(): Promise<void> {
    const { context, request } = this;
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
      host: context.host,
      selected: image,
    });
    await requireRoom(context.client, [...blobs.values()], {
      image: image.name,
      makeRoom: context.makeRoom,
      signal: request.signal,
    });
    const layers = layersToUnpack(parsed, config);
    const slots = new Semaphore(MAX_PARALLEL_DOWNLOADS);
    const downloads = new Map<string, Promise<void>>();
    for (const { descriptor } of layers) {
      if (downloads.has(descriptor.digest)) continue;
      const download = slots.run(() => this.#fetch(descriptor, progress.get(descriptor.digest)!));
      downloads.set(descriptor.digest, download);
      this.#work.push(download.catch(() => undefined));
    }
    const unpack: UnpackContext = { ...context, leaseId: request.leaseId, signal: request.signal };
    const anyFailure = Promise.all(downloads.values());
    anyFailure.catch(() => undefined);
    for (const layer of layers) {
      await Promise.race([downloads.get(layer.descriptor.digest), rejectionOf(anyFailure)]);
      const blob = progress.get(layer.descriptor.digest)!;
      blob.status("unpacking");
      await addLabels(context.client, layer.descriptor.digest, {
        labels: { "containerd.io/uncompressed": layer.diffId },
        signal: request.signal,
      });
      await unpackLayer(unpack, layer);
      blob.status("done");
    }
    await registerImage({ ...image, config, isPulled: true }, {
      ...context,
      leaseId: request.leaseId,
      signal: request.signal,
    });
  }

  /** Resolves once no download of this pull is running. */
  async settled(): Promise<void> {
    await Promise.all(this.#work);
  }

  /** Selects the image for this platform. Also returns `top`, the digest of the index or manifest to which the reference refers. */
  async #resolve(): Promise<
    { top: string; image: Omit<ImageToRegister, "config" | "isPulled"> & SelectedImage }
  > {
    const { host, now } = this.context;
    const { name } = this.request.reference;
    const top = await this.#source.top();
    const selected = await selectImage(top, {
      image: name,
      host,
      source: {
        document: ({ digest }) => this.#source.document(digest),
        config: async ({ config }) => {
          await this.#fetch(config, new BlobProgress(config.digest, config.size, { now }));
          return await this.#readConfig(config);
        },
      },
    });
    return { top: top.digest, image: { name, ...selected } };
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
        source: (offset) => this.#source.blob(descriptor, { ...options, offset }),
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
        if (signal.aborted || !this.#source.isFromMembers(digest)) throw error;
        return store({ fromRegistry: true });
      });
      downloads.stored(digest, size);
      progress.status(existed ? "exists" : "downloaded");
    }, { signal });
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
