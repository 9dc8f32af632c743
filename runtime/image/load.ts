import { cannot, RuntimeError } from "../lib/errors.ts";
import type { KeyedLock } from "../lib/locks.ts";
import { readArchive } from "./archive.ts";
import { hasContent, ingest, ingestKey, readContent } from "./content.ts";
import { withLease } from "./lease.ts";
import {
  type Descriptor,
  digestOf,
  type Document,
  INDEX_TYPES,
  type Manifest,
  MANIFEST_TYPES,
  manifestType,
  MAX_CONFIG_BYTES,
  MAX_MANIFEST_BYTES,
  parseIndex,
} from "./manifest.ts";
import type { ImageMembers } from "../contract/images.ts";
import type { Platform } from "./platform.ts";
import { checkConfig, layersToUnpack, registerImage } from "./records.ts";
import { parseReference } from "./reference.ts";
import type { Wait } from "./retry.ts";
import { selectImage } from "./select.ts";
import { ImageSpace, type SpaceContext } from "./space.ts";
import { labelLayer, unpackLayer, unpackUntrustedLayer } from "./unpack.ts";

export interface LoadContext extends SpaceContext {
  snapshotter: string;
  /** The platform that images must support. */
  host: Platform;
  /** Serializes downloads per blob digest. */
  blobs: KeyedLock;
  chains: KeyedLock;
  /** Other nodes of the cluster, which provide blobs that an archive omits. */
  members?: ImageMembers;
  wait: Wait;
}

export interface LoadOptions {
  /**
   * Name for the loaded images, which replaces the image names stored in the archive; see {@linkcode
   * imageNames}.
   */
  name?: string;
  signal?: AbortSignal;
  /**
   * Set if the sender of the archive is untrusted. Lists the layers that the sender already has access to, as
   * a map from blob digest to diff id. Only these layers may be omitted from the archive, so that the sender
   * cannot obtain other users' images by naming their digests. If this is set, an image index is reduced to
   * the manifest for this node's platform.
   */
  knownLayers?: ReadonlyMap<string, string>;
  /**
   * Called before an image is registered under a name. That registration remains even if a later image in the
   * archive fails to load.
   */
  onName?: (image: { name: string; digest: string }) => void;
}

interface Stored {
  digest: string;
  size: number;
}

/**
 * An image in the archive that is being loaded. `top` is the image's top-level document: its index or its
 * manifest.
 */
interface ArchivedImage {
  name: ArchivedName;
  top: Document;
}

const NO_NAME: ArchivedName = { references: [] };

/**
 * Loads the images of a streamed archive: an OCI layout, or the output of `docker save`. Every file is written directly to the
 * content store under a lease; files that no image refers to are garbage-collected. Memory use does not depend on the archive's
 * size.
 *
 * Returns the canonical names of the images. Throws `invalid` if `name` is absent and the archive contains no image with a name.
 */
export function loadArchive(
  context: LoadContext,
  source: AsyncIterable<Uint8Array>,
  options: LoadOptions,
): Promise<string[]> {
  const { signal } = options;
  return withLease(context.client, async (leaseId) => {
    const load = new Load(context, leaseId, signal);
    await load.store(source);
    return await load.register(options);
  }, signal);
}

class Load {
  /** Digest and size of the archive's files by path. */
  readonly #files = new Map<string, Stored>();
  readonly #links = new Map<string, string>();
  readonly #id = crypto.randomUUID();
  readonly #space: ImageSpace;

  constructor(readonly context: LoadContext, readonly leaseId: string, readonly signal?: AbortSignal) {
    this.#space = new ImageSpace(context, "load the image archive");
  }

  async store(source: AsyncIterable<Uint8Array>): Promise<void> {
    for await (const entry of readArchive(source, this.signal)) {
      if (entry.kind === "link") {
        this.#links.set(entry.path, entry.target);
        continue;
      }
      await this.#space.require(entry.size);
      const { digest } = await this.#ingest(
        entry.size,
        () => this.#space.whileFitting(entry.data, entry.size),
      );
      this.#files.set(entry.path, { digest, size: entry.size });
    }
  }

  /**
   * Registers the images and returns their names. By default, these are the names in the archive; `given` replaces them as in
   * {@linkcode imageNames}.
   */
  async register({ name: given, onName, knownLayers }: LoadOptions): Promise<string[]> {
    const layout = this.#files.has("index.json") ? await this.#fromLayout(given !== undefined) : [];
    const images = layout.length > 0 || !this.#files.has("manifest.json") ? layout : await this.#fromDocker();
    const named = given === undefined
      ? images.filter(({ name }) => name.references.length > 0 || name.tag !== undefined)
      : images;
    if (named.length === 0) {
      const reason = "it contains no named image; give a name with --name";
      throw cannot("load the image archive", "invalid", reason);
    }
    const names = imageNames(named.map(({ name }) => name), given);
    const registered: string[] = [];
    let failure: unknown;
    for (const [i, { top }] of named.entries()) {
      try {
        for (const name of names[i]) await this.#register(top, { image: name, onName, knownLayers });
        registered.push(...names[i]);
      } catch (error) {
        // `not-found` means that this image is for another platform. Skip it, because an archive can have a
        // separate image for each platform.
        if (!(error instanceof RuntimeError && error.code === "not-found")) throw error;
        failure ??= error;
      }
    }
    if (registered.length === 0) throw failure;
    return registered;
  }

  async #register(
    top: Document,
    { image, onName, knownLayers }: Pick<LoadOptions, "onName" | "knownLayers"> & { image: string },
  ): Promise<void> {
    const { client, snapshotter, chains, host, wait } = this.context;
    const { leaseId, signal } = this;
    if ((parseReference(image).digest ?? top.digest) !== top.digest) {
      const reason = `the name "${image}" has a digest that does not match the image's, ${top.digest}`;
      throw cannot("load the image archive", "invalid", reason);
    }
    const isSent = ({ digest }: Descriptor) => this.#files.values().some((file) => file.digest === digest);
    const requireBlob = async (blob: Descriptor) => {
      if (isSent(blob)) return;
      if (knownLayers?.has(blob.digest) === false) throw lacksBlob(image, blob.digest);
      await this.#complete(blob, image);
    };
    const source = {
      document: (descriptor: Descriptor) => this.#document(descriptor, image),
      config: async ({ config }: Manifest) => {
        await requireBlob(config);
        return await this.#read(config.digest, MAX_CONFIG_BYTES);
      },
      isSparse: true,
    };
    const selected = await selectImage(top, { image, host, source });
    if (knownLayers !== undefined && selected.indexes.length > 0) {
      // For an untrusted archive, register only this platform's manifest instead of the whole multi-platform
      // index. The other platforms' manifests are not verified here, so other nodes must not be able to use
      // them.
      return await this.#register(selected.manifest, { image, onName, knownLayers });
    }
    const { parsed } = selected.manifest;
    for (const blob of [parsed.config, ...parsed.layers]) await requireBlob(blob);
    const config = checkConfig(await source.config(parsed), { image, host, selected });
    for (const layer of layersToUnpack(parsed, config)) {
      const isTrusted = knownLayers === undefined ||
        knownLayers.get(layer.descriptor.digest) === layer.diffId;
      await (isTrusted ? unpackLayer : unpackUntrustedLayer)(
        { client, snapshotter, chains, space: this.#space, leaseId, signal },
        layer,
      );
      await labelLayer(client, layer, signal);
    }
    const registered = { ...selected, name: image, config, isPulled: false };
    onName?.({ name: image, digest: top.digest });
    await registerImage(registered, { client, snapshotter, leaseId, wait, signal });
  }

  /**
   * Adds a blob that the archive omits. Searches this node's content store first, then other nodes. Throws `invalid` if no node has
   * the blob.
   */
  async #complete({ digest, size }: Descriptor, image: string): Promise<void> {
    const { client, members, blobs, wait } = this.context;
    const { leaseId, signal } = this;
    const found = await hasContent(client, digest, signal)
      ? undefined
      : await members?.find(digest, [digest], { isStarting: false, signal });
    if (found !== undefined) await this.#space.require(size);
    const source = async function* (offset: number) {
      yield* found?.read(digest, { offset, endBytes: size, signal }) ?? [];
    };
    try {
      const blob = { client, leaseId, wait, signal, ref: ingestKey(digest), size, digest, source };
      await blobs.run(digest, () => ingest(blob), { signal });
    } catch (cause) {
      signal?.throwIfAborted();
      throw lacksBlob(image, digest, cause);
    }
  }

  /**
   * Reads an OCI layout: `index.json` lists manifests or indexes, with image names in their annotations. If no entry has a name and
   * `isNameGiven` is set, treats all entries as one multi-platform image.
   */
  async #fromLayout(isNameGiven: boolean): Promise<ArchivedImage[]> {
    const bytes = await this.#readPath("index.json", MAX_MANIFEST_BYTES);
    const entries = parseIndex(bytes, "index.json");
    const images: ArchivedImage[] = [];
    for (const entry of entries) {
      const name = archivedName(entry);
      if (name === undefined && !(isNameGiven && entries.length === 1)) continue;
      images.push({ name: name ?? NO_NAME, top: await this.#document(entry, "index.json") });
    }
    if (images.length > 0 || entries.length === 0 || !isNameGiven) return images;
    return [{ name: NO_NAME, top: { bytes, digest: digestOf(bytes), mediaType: INDEX_TYPES[0] } }];
  }

  /**
   * Reads the output of `docker save`: `manifest.json` lists the paths of each image's configuration and layers. Creates an
   * OCI manifest for each image.
   */
  async #fromDocker(): Promise<ArchivedImage[]> {
    const images: ArchivedImage[] = [];
    for (const entry of parseDockerManifest(await this.#readPath("manifest.json", MAX_MANIFEST_BYTES))) {
      const layers: Descriptor[] = [];
      for (const path of entry.layers) {
        const { digest, size } = this.#file(path);
        layers.push({ mediaType: await this.#layerType(digest), digest, size });
      }
      const config = { mediaType: "application/vnd.oci.image.config.v1+json", ...this.#file(entry.config) };
      const bytes = new TextEncoder().encode(
        JSON.stringify({ schemaVersion: 2, mediaType: MANIFEST_TYPES[0], config, layers }),
      );
      const top = { bytes, digest: digestOf(bytes), mediaType: MANIFEST_TYPES[0] };
      images.push({ name: { references: entry.tags }, top });
    }
    return images;
  }

  async #document({ digest, mediaType }: Descriptor, image: string): Promise<Document> {
    // The archive's entry for this digest may be a link to any other file, so the content is verified below.
    const bytes = await this.#readPath(`blobs/sha256/${digest.slice(7)}`, MAX_MANIFEST_BYTES);
    if (digestOf(bytes) !== digest) throw refusal(`the file for ${digest} has digest ${digestOf(bytes)}`);
    return { bytes, digest, mediaType: manifestType(bytes, mediaType, image) };
  }

  #file(path: string): Stored {
    let at = path;
    for (let hops = 0; this.#links.has(at) && hops < 8; hops++) at = this.#links.get(at)!;
    const file = this.#files.get(at);
    if (file === undefined) {
      throw cannot("load the image archive", "invalid", `it lacks ${JSON.stringify(path)}`);
    }
    const claimed = /^blobs\/sha256\/([0-9a-f]{64})$/.exec(at)?.[1];
    if (claimed !== undefined && file.digest !== `sha256:${claimed}`) {
      throw cannot("load the image archive", "invalid", `${path} has digest ${file.digest}`);
    }
    return file;
  }

  async #readPath(path: string, maxBytes: number): Promise<Uint8Array> {
    return await this.#read(this.#file(path).digest, maxBytes);
  }

  #read(digest: string, maxBytes: number): Promise<Uint8Array> {
    return readContent(this.context.client, digest, { maxBytes, signal: this.signal });
  }

  async #layerType(digest: string): Promise<string> {
    const reading = new AbortController();
    try {
      const first = this.context.client.content.read(
        { digest, offset: 0n, size: 4n },
        { signal: reading.signal },
      );
      for await (const { data } of first) {
        if (data[0] === 0x1f && data[1] === 0x8b) return "application/vnd.oci.image.layer.v1.tar+gzip";
        if (data[0] === 0x28 && data[1] === 0xb5) return "application/vnd.oci.image.layer.v1.tar+zstd";
      }
      return "application/vnd.oci.image.layer.v1.tar";
    } finally {
      reading.abort();
    }
  }

  #ingest(size: number, source: () => AsyncIterable<Uint8Array>): Promise<{ digest: string }> {
    return ingest({
      client: this.context.client,
      leaseId: this.leaseId,
      wait: this.context.wait,
      signal: this.signal,
      ref: `hypercore-load-${this.#id}-${this.#files.size}`,
      size,
      source,
    });
  }
}

function parseDockerManifest(bytes: Uint8Array): { config: string; layers: string[]; tags: string[] }[] {
  const refuse = (reason: string): never => {
    throw cannot("load the image archive", "invalid", `manifest.json ${reason}`);
  };
  let value: unknown;
  try {
    value = JSON.parse(new TextDecoder().decode(bytes));
  } catch {
    return refuse("is not JSON");
  }
  if (!Array.isArray(value)) return refuse("is not a list");
  return value.map((entry: Record<string, unknown> | null) => {
    const { Config: config, Layers: layers, RepoTags: tags } = entry ?? {};
    const isStrings = (list: unknown): list is string[] =>
      Array.isArray(list) && list.every((item) => typeof item === "string");
    if (typeof config !== "string" || !isStrings(layers)) {
      return refuse("has an entry without Config and Layers");
    }
    return { config, layers, tags: isStrings(tags) ? tags : [] };
  });
}

/** Name of an image as recorded in its archive. */
export interface ArchivedName {
  /** Complete image references, such as `docker.io/library/nginx:1`. */
  references: readonly string[];
  /** The image's tag. Set only if the archive has no complete image reference. */
  tag?: string;
}

/**
 * Returns the image name from an entry of an OCI layout's `index.json`, or undefined if the entry has none.
 */
function archivedName({ annotations = {} }: Descriptor): ArchivedName | undefined {
  const reference = annotations["io.containerd.image.name"];
  if (reference) return { references: [reference] };
  const name = annotations["org.opencontainers.image.ref.name"];
  if (!name) return undefined;
  // The annotation can be a full image reference, as podman and buildah write it, or only a tag, as skopeo,
  // umoci and BuildKit write it.
  return /[:/]/.test(name) ? { references: [name] } : { references: [], tag: name };
}

/**
 * Returns the canonical names of each image in an archive. By default, these are the names in the archive. `given` is a name from
 * the user that replaces them. If it has no tag, it replaces only the repository, and the images keep their tags. If it has a tag or
 * digest, the archive must contain only one image. Throws `invalid` if an image has no name, or if two images would get the same name.
 */
export function imageNames(images: readonly ArchivedName[], given: string | undefined): string[][] {
  if (given === undefined) {
    return images.map(({ references, tag }) => {
      if (references.length > 0) return references.map((reference) => parseReference(reference).name);
      throw refusal(`its image has only the tag "${tag}"; give a name with --name REPOSITORY`);
    });
  }
  const wanted = parseReference(given);
  const hasTag = given.lastIndexOf(":") > given.lastIndexOf("/");
  if (hasTag && images.length > 1) {
    throw refusal(
      `it contains ${images.length} images; give a name without a tag, so that each keeps its own tag`,
    );
  }
  const names = images.map(({ references, tag }) => {
    const own = tag ?? (references.length > 0 ? parseReference(references[0]).tag : undefined);
    return hasTag || own === undefined ? wanted.name : parseReference(`${given}:${own}`).name;
  });
  const twice = names.find((name, i) => names.indexOf(name) !== i);
  if (twice !== undefined) throw refusal(`several of its images would be called "${twice}"`);
  return names.map((name) => [name]);
}

function lacksBlob(image: string, digest: string, cause?: unknown): RuntimeError {
  return cannot(`load image "${image}"`, "invalid", `the archive lacks blob ${digest}`, { cause });
}

function refusal(reason: string): RuntimeError {
  return cannot("load the image archive", "invalid", reason);
}
