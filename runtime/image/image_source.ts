import { createHash } from "node:crypto";
import type { Endpoint } from "./endpoints.ts";
import { type Descriptor, type Document, manifestType, MAX_MANIFEST_BYTES } from "./manifest.ts";
import type { ImageMembers, MemberBlobs } from "./members.ts";
import { type Reference, repositoryOf } from "./reference.ts";
import type { RegistryClient } from "./registry.ts";

/** Dependencies of {@linkcode ImageSource}. */
export interface ImageSourceOptions {
  registry: RegistryClient;
  members?: ImageMembers;
}

/** Reads the content of an image during a pull, from other nodes if they have it, otherwise from its registry. */
export class ImageSource {
  readonly #parts: ImageSourceOptions;
  readonly #image: { reference: Reference; signal: AbortSignal };
  /** Digests of the blobs that were read at least partially from another node. */
  readonly #fromMembers = new Set<string>();
  #members: MemberBlobs | undefined;
  /** Registry endpoint that returned the most recently read manifest or index. */
  #endpoint: Endpoint | undefined;

  constructor(parts: ImageSourceOptions, image: { reference: Reference; signal: AbortSignal }) {
    this.#parts = parts;
    this.#image = image;
  }

  /**
   * Returns the manifest or index to which the reference refers. Tags are always resolved by the registry, and digests unless another
   * node has the image in the same repository.
   */
  async top(): Promise<Document> {
    const { reference: { digest, tag }, signal } = this.#image;
    if (digest === undefined) return await this.#fromRegistry(tag!);
    this.#members = await this.#parts.members?.find(digest, [digest], { isStarting: false, signal });
    const repository = repositoryOf(this.#image.reference);
    return await this.#documentOfMembers(digest, repository) ?? await this.#fromRegistry(digest);
  }

  /** Returns a manifest or index by its digest. */
  async document(digest: string): Promise<Document> {
    return await this.#documentOfMembers(digest) ?? await this.#fromRegistry(digest);
  }

  /** Finds other nodes that can provide blobs of the image. `top` is the digest of the image's index or manifest. */
  async findBlobs(top: string, digests: readonly string[]): Promise<void> {
    const { signal } = this.#image;
    this.#members = await this.#parts.members?.find(top, digests, { isStarting: true, signal });
  }

  /**
   * Streams a blob from `offset` to its end, without verifying the data. Reads as much as possible from other nodes, and the rest
   * from the registry. With `fromRegistry`, uses only the registry. If the registry fails after other nodes have sent data, tries
   * these nodes again, because they may only have been busy.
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
        if (signal.aborted || !hasProgress) throw error;
      }
    }
  }

  async *#blobOfRegistry(descriptor: Descriptor, offset: number): AsyncIterable<Uint8Array> {
    const { reference, signal } = this.#image;
    const endpoint = this.#endpoint ?? await this.#findEndpoint();
    yield* this.#parts.registry.blob(reference, descriptor, { endpoint, offset, signal });
  }

  /** Reports whether a blob was read at least partially from another node. */
  isFromMembers(digest: string): boolean {
    return this.#fromMembers.has(digest);
  }

  async #documentOfMembers(digest: string, repository?: string): Promise<Document | undefined> {
    const { reference: { name }, signal } = this.#image;
    const chunks: BlobPart[] = [];
    const hash = createHash("sha256");
    // The size is unknown, so the document is complete once its hash matches the digest.
    const range = { offset: 0, endBytes: MAX_MANIFEST_BYTES, repository, signal };
    for await (const chunk of this.#members?.read(digest, range) ?? []) {
      chunks.push(chunk as Uint8Array<ArrayBuffer>);
      if (`sha256:${hash.update(chunk).copy().digest("hex")}` !== digest) continue;
      const bytes = new Uint8Array(await new Blob(chunks).arrayBuffer());
      return { bytes, digest, mediaType: manifestType(bytes, "", name) };
    }
    return undefined;
  }

  async #fromRegistry(target: string): Promise<Document> {
    const { reference, signal } = this.#image;
    const endpoint = this.#endpoint;
    const document = await this.#parts.registry.manifest(reference, target, { endpoint, signal });
    this.#endpoint = document.endpoint;
    return document;
  }

  /** Returns an endpoint (the registry or a mirror) that has the image. */
  async #findEndpoint(): Promise<Endpoint> {
    const { digest, tag } = this.#image.reference;
    await this.#fromRegistry(digest ?? tag!);
    return this.#endpoint!;
  }
}
