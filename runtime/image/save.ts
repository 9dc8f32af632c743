import { Buffer } from "node:buffer";
import { createHash } from "node:crypto";
import { Readable } from "node:stream";
import { pipeline } from "node:stream/promises";
// @ts-types="@types/tar-stream"
import { type Pack, pack } from "tar-stream";
import { cannot, type RuntimeError } from "../lib/errors.ts";
import type { LocalBlobs } from "./local_blobs.ts";
import {
  type Descriptor,
  type Document,
  INDEX_TYPES,
  manifestType,
  MAX_MANIFEST_BYTES,
  parseIndex,
  parseManifest,
} from "./manifest.ts";
import type { ImageMembers } from "../contract/images.ts";
import { MAX_INDEX_DEPTH } from "./select.ts";

export interface SaveContext {
  blobs: Pick<LocalBlobs, "present" | "open">;
  /** Other nodes of the cluster, which provide the blobs that this node lacks. */
  members?: ImageMembers;
}

/** The image to save: the digest of its index or manifest, and the name to give it in the archive. */
export interface SavedName {
  digest: string;
  name: string;
  signal: AbortSignal;
}

/**
 * Streams an image as a tar archive of an OCI layout, with the image's digest unchanged. For an index,
 * includes every platform that some node has. A single manifest is also listed in the `manifest.json` that
 * Docker's classic image store needs. Never contacts a registry. Throws `not-found` if the image or a part of
 * it is on no node.
 */
export async function* saveImage(context: SaveContext, image: SavedName): AsyncGenerator<Uint8Array> {
  const archive = pack();
  const written = new Save(context, image, archive).run().then(
    () => archive.finalize(),
    (error) => archive.destroy(error),
  );
  try {
    yield* archive as unknown as AsyncIterable<Uint8Array>;
  } finally {
    archive.destroy();
    await written;
  }
}

class Save {
  readonly #written = new Set<string>();

  constructor(readonly context: SaveContext, readonly image: SavedName, readonly archive: Pack) {}

  async run(): Promise<void> {
    const { digest, name } = this.image;
    const top = await this.#document(digest);
    if (top === undefined || !await this.#addTree(top, 0)) throw this.#missing(digest);
    const annotations = { "io.containerd.image.name": name };
    const manifests = [{ mediaType: top.mediaType, digest, size: top.bytes.length, annotations }];
    const files = {
      "index.json": { schemaVersion: 2, manifests },
      "oci-layout": { imageLayoutVersion: "1.0.0" },
      ...!INDEX_TYPES.includes(top.mediaType) && { "manifest.json": [dockerEntry(top, name)] },
    };
    for (const [path, value] of Object.entries(files)) {
      const bytes = Buffer.from(JSON.stringify(value));
      await this.#add(path, bytes.length, [bytes]);
    }
  }

  /**
   * Adds an index or manifest to the archive, with everything that it refers to. Returns whether any manifest
   * was included.
   */
  async #addTree({ bytes, digest, mediaType }: Document, depth: number): Promise<boolean> {
    const { name } = this.image;
    await this.#addBlob({ digest, size: bytes.length }, () => [bytes]);
    if (!INDEX_TYPES.includes(mediaType)) {
      const { config, layers } = parseManifest(bytes, name);
      // Skip a platform whose blobs are missing. A loaded archive can contain a platform's manifest without
      // the blobs.
      if (depth > 0 && !await this.#has(config.digest)) return false;
      for (const blob of [config, ...layers]) await this.#addBlob(blob, () => this.#verified(blob));
      return true;
    }
    let hasManifest = false;
    for (const entry of depth < MAX_INDEX_DEPTH ? parseIndex(bytes, name) : []) {
      // Skip attestation manifests, which have the platform "unknown". containerd keeps no reference to them
      // once an image is loaded, so garbage collection could delete them while they are read.
      if (entry.platform?.os === "unknown") continue;
      const inner = await this.#document(entry.digest);
      if (inner !== undefined && await this.#addTree(inner, depth + 1)) hasManifest = true;
    }
    return hasManifest;
  }

  async #addBlob(
    { digest, size }: Pick<Descriptor, "digest" | "size">,
    content: () => Iterable<Uint8Array> | AsyncIterable<Uint8Array>,
  ): Promise<void> {
    if (this.#written.has(digest)) return;
    this.#written.add(digest);
    await this.#add(blobPath({ digest }), size, content());
  }

  async #add(
    name: string,
    size: number,
    content: Iterable<Uint8Array> | AsyncIterable<Uint8Array>,
  ): Promise<void> {
    const entry = this.archive.entry({ name, size, mtime: new Date(0) });
    const chunks = Readable.from(content, { objectMode: false });
    // Pass the error to the archive before the pipeline destroys the entry. Otherwise the archive would fail
    // with an error that gives no reason.
    chunks.once("error", (error) => this.archive.destroy(error));
    await pipeline(chunks, entry as unknown as NodeJS.WritableStream);
  }

  /** Returns an index or manifest; undefined if no node has it. */
  async #document(digest: string): Promise<Document | undefined> {
    const chunks: Uint8Array[] = [];
    const hash = createHash("sha256");
    // The size of the index or manifest is unknown, so read chunks until the hash of the data matches the
    // digest.
    for await (const chunk of this.#read({ digest, size: MAX_MANIFEST_BYTES })) {
      chunks.push(chunk);
      if (`sha256:${hash.update(chunk).copy().digest("hex")}` !== digest) continue;
      const bytes = Buffer.concat(chunks);
      return { bytes, digest, mediaType: manifestType(bytes, "", this.image.name) };
    }
  }

  async *#verified(blob: Descriptor): AsyncGenerator<Uint8Array> {
    const hash = createHash("sha256");
    for await (const chunk of this.#read(blob)) {
      hash.update(chunk);
      yield chunk;
    }
    if (`sha256:${hash.digest("hex")}` !== blob.digest) throw this.#missing(blob.digest);
  }

  /** Reports whether this node or another one has a blob. */
  async #has(digest: string): Promise<boolean> {
    const { blobs, members } = this.context;
    const { signal } = this.image;
    if ((await blobs.present([digest], signal)).length > 0) return true;
    const found = await members?.find(this.image.digest, [digest], { isStarting: false, signal });
    return await found?.has(digest) ?? false;
  }

  /** Yields a blob from this node or others. Ends early if none has it. */
  async *#read({ digest, size }: Pick<Descriptor, "digest" | "size">): AsyncGenerator<Uint8Array> {
    const { blobs, members } = this.context;
    const { signal } = this.image;
    if ((await blobs.present([digest], signal)).length > 0) {
      using blob = await blobs.open(digest, { offset: 0, signal });
      return yield* blob.data();
    }
    const found = await members?.find(this.image.digest, [digest], { isStarting: false, signal });
    if (found && await found.has(digest)) yield* found.read(digest, { offset: 0, endBytes: size, signal });
  }

  #missing(digest: string): RuntimeError {
    return cannot(`save image "${this.image.name}"`, "not-found", `no reachable node has ${digest}`);
  }
}

function dockerEntry({ bytes }: Document, name: string) {
  const { config, layers } = parseManifest(bytes, name);
  return {
    Config: blobPath(config),
    RepoTags: name.includes("@") ? [] : [name],
    Layers: layers.map(blobPath),
  };
}

function blobPath({ digest }: Pick<Descriptor, "digest">): string {
  return `blobs/${digest.replace(":", "/")}`;
}
