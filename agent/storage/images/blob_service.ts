import type { ServiceImpl } from "@connectrpc/connect";
import type { BlobService } from "../../../proto/gen/hypercore/v1/blob_pb.ts";
import { isDigest, type LocalBlobs, type OpenBlob } from "../../../runtime/image/mod.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { Slots } from "../../../runtime/lib/locks.ts";
import { callerOf, type PeerNetwork } from "../../cluster/peer/mod.ts";

/**
 * Maximum number of concurrent transfers of image blobs to other nodes. Further nodes get `resource_exhausted`, and use another
 * source.
 */
export const MAX_SENT_BLOBS = 64;
/**
 * Maximum number of blobs per request: 127 layers of an image, its configuration and its manifest. A request beyond the limit
 * gets `invalid_argument`.
 */
export const MAX_ASKED_BLOBS = 129;
/**
 * Maximum size of a blob that is sent within the response, in bytes. Larger blobs are sent on a separate
 * stream.
 */
const MAX_INLINE_BYTES = 64 << 10;

export interface BlobServiceOptions {
  blobs: Pick<LocalBlobs, "present" | "open">;
  fetchers: Fetchers;
  network: Pick<PeerNetwork, "streams">;
}

/** Returns the RPC service from which other nodes download image blobs. */
export function blobService(
  { blobs, fetchers, network }: BlobServiceOptions,
): ServiceImpl<typeof BlobService> {
  const slots = new Slots("image blobs for other nodes", MAX_SENT_BLOBS);
  return {
    async find({ image, digests, starting }, context) {
      if (digests.length > MAX_ASKED_BLOBS) {
        throw cannot("find blobs", "invalid", `more than ${MAX_ASKED_BLOBS} are requested`);
      }
      for (const digest of [image, ...digests]) requireDigest(digest);
      const { nodeId } = callerOf(context);
      return {
        digests: await blobs.present(digests, context.signal),
        nodes: starting ? fetchers.start(image, nodeId) : fetchers.sources(image, nodeId),
      };
    },
    async *read({ digest, offset, repository }, { signal }) {
      requireDigest(digest);
      using _slot = slots.take();
      using blob = await blobs.open(digest, {
        offset: Number(offset),
        repository: repository || undefined,
        signal,
      });
      if ((blob.sizeBytes ?? Infinity) - Number(offset) <= MAX_INLINE_BYTES) {
        yield { data: await allOf(blob) };
        return;
      }
      using expected = network.streams.expect(signal);
      const { ticket, certificate, opened } = expected;
      yield { ticket, certificate };
      const stream = await opened;
      await stream.send(blob.data());
      await stream.end();
    },
  };
}

async function allOf(blob: OpenBlob): Promise<Uint8Array<ArrayBuffer>> {
  const chunks: BlobPart[] = [];
  for await (const chunk of blob.data()) chunks.push(chunk as Uint8Array<ArrayBuffer>);
  return new Uint8Array(await new Blob(chunks).arrayBuffer());
}

/** Throws `invalid` if a digest is malformed. Digests become file names, so this prevents path traversal. */
export function requireDigest(digest: string): void {
  if (!isDigest(digest)) {
    throw cannot(`find blob ${JSON.stringify(digest.slice(0, 80))}`, "invalid", "the digest is malformed");
  }
}

/**
 * Maximum number of distribution trees in {@linkcode Fetchers}, one per image. Beyond it, the least recently used tree is evicted.
 */
export const MAX_FETCHED_IMAGES = 1_024;
/**
 * Maximum number of nodes in the distribution tree of an image. Further nodes are not used as sources for
 * others.
 */
export const MAX_FETCHERS = 4_096;
/** Fan-out of the distribution tree: number of nodes that download an image from the same node. */
const FAN_OUT = 4;
/** Maximum number of nodes that {@linkcode Fetchers.sources} returns. */
const MAX_SOURCES = 4;

/**
 * Distribution trees, which spread the download of an image over the nodes. A tree contains the nodes that download the image, in
 * the order of their requests to this node. The first node pulls from the registry. Each other node downloads from an earlier one,
 * even while that node is still downloading.
 */
export class Fetchers {
  readonly #images = new Map<string, string[]>();

  /**
   * Adds a node to the tree along which the nodes pass an image to each other, unless it is already in the
   * tree. Returns the nodes from which it can download the image; see {@linkcode sources}.
   */
  start(image: string, nodeId: string): string[] {
    const nodes = this.#images.get(image) ?? [];
    // Delete the entry and insert it again below, so that the map's first entry is always the least recently
    // used one.
    this.#images.delete(image);
    if (this.#images.size >= MAX_FETCHED_IMAGES) this.#images.delete(this.#images.keys().next().value!);
    this.#images.set(image, nodes);
    if (!nodes.includes(nodeId) && nodes.length < MAX_FETCHERS) nodes.push(nodeId);
    return this.sources(image, nodeId);
  }

  /**
   * Returns the nodes from which a node can download an image: its ancestors in the distribution tree, the closest first. Empty for
   * the first node, which pulls from the registry.
   */
  sources(image: string, nodeId: string): string[] {
    const nodes = this.#images.get(image) ?? [];
    const own = nodes.indexOf(nodeId);
    const sources: string[] = [];
    for (let at = own < 0 ? nodes.length : own; at > 0 && sources.length < MAX_SOURCES;) {
      at = Math.floor((at - 1) / FAN_OUT);
      sources.push(nodes[at]);
    }
    return sources;
  }
}
