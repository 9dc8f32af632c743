import { BlobService, type FindBlobsResponse } from "../../../proto/gen/hypercore/v1/blob_pb.ts";
import {
  type FindOptions,
  type ImageMembers,
  type MemberBlobs,
  type ReadOptions,
  StallGuard,
} from "../../../runtime/image/mod.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { ClusterCore } from "../../cluster/state/core/cluster_core.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { Fetchers } from "./blob_service.ts";

/**
 * Maximum number of members to query for an image, in each of two groups: the members that rank highest by rendezvous hashing, and
 * the members that run the image.
 */
const MAX_ASKED = 32;
/** Stall timeout of a download from another node, milliseconds. The download then resumes from the next source. */
const MAX_SILENCE_MS = 6_000;

export interface MemberImagesOptions {
  nodeId: string;
  core: Pick<ClusterCore, "arbiters" | "list">;
  network: Pick<PeerNetwork, "client" | "streams">;
  fetchers: Fetchers;
  /** Stall timeout of a download from another node; {@linkcode MAX_SILENCE_MS} by default. */
  maxSilenceMs?: number;
  log: Log;
}

/** Finds images on other members and downloads them from there. */
export class MemberImages implements ImageMembers {
  readonly #options: MemberImagesOptions;

  constructor(options: MemberImagesOptions) {
    this.#options = options;
  }

  /**
   * Finds members that have blobs of an image. Queries some members that run the image, and the members that rank highest for it by
   * rendezvous hashing.
   *
   * If several nodes start to download the image at the same time, the highest-ranked member that responds selects the node that
   * pulls from the registry.
   */
  async find(image: string, digests: readonly string[], options: FindOptions): Promise<MemberBlobs> {
    const { core, nodeId, fetchers } = this.#options;
    const { isStarting, signal } = options;
    const ranked = core.arbiters(`image/${image}`, MAX_ASKED);
    const asked = new Set([...ranked, ...runningOn(core, image).slice(0, MAX_ASKED)]);
    const holders = new Map<string, string[]>();
    const failed = new Set<string>();
    const answers = await Promise.all(Array.from(asked, async (id) => {
      if (id === nodeId) {
        return isStarting ? fetchers.start(image, nodeId) : fetchers.sources(image, nodeId);
      }
      const answer = await this.#ask(id, { image, digests: [...digests], starting: isStarting }, signal);
      if (answer === undefined) failed.add(id);
      for (const digest of answer?.digests ?? []) holders.set(digest, [...holders.get(digest) ?? [], id]);
      return answer?.nodes;
    }));
    const earlier = answers.find((nodes) => nodes !== undefined) ?? [];
    return {
      get isIncomplete() {
        return failed.size > 0;
      },
      has: (digest) => holders.has(digest),
      read: (digest, range) => {
        const nodes = new Set([...earlier, ...shuffled(holders.get(digest) ?? [])]);
        nodes.delete(nodeId);
        return this.#read([...nodes], { digest, failed }, range);
      },
    };
  }

  async #ask(
    id: string,
    question: { image: string; digests: string[]; starting: boolean },
    signal: AbortSignal | undefined,
  ): Promise<FindBlobsResponse | undefined> {
    const { network, maxSilenceMs: timeoutMs = MAX_SILENCE_MS, log } = this.#options;
    try {
      return await network.client(BlobService, id).find(question, { signal, timeoutMs });
    } catch (error) {
      signal?.throwIfAborted();
      log.debug("a node does not say which images it has", { node: id, reason: reasonOf(error) });
      return undefined;
    }
  }

  /** Reads a blob from one node after the other. Adds those to `failed` that fail for another reason than lacking it. */
  async *#read(
    nodes: readonly string[],
    { digest, failed }: { digest: string; failed: Set<string> },
    { offset, endBytes, repository, signal }: ReadOptions,
  ): AsyncIterable<Uint8Array> {
    let position = offset;
    for (const node of nodes) {
      try {
        for await (const chunk of this.#readFrom(node, { digest, offset: position, repository, signal })) {
          const wanted = chunk.subarray(0, endBytes - position);
          position += wanted.length;
          yield wanted;
          if (position === endBytes) return;
        }
      } catch (error) {
        signal?.throwIfAborted();
        if (!(error instanceof RuntimeError && error.code === "not-found")) failed.add(node);
        this.#options.log.debug("a node does not send a blob", { node, digest, reason: reasonOf(error) });
      }
    }
  }

  async *#readFrom(
    node: string,
    { digest, offset, repository, signal }: Omit<ReadOptions, "endBytes"> & { digest: string },
  ): AsyncIterable<Uint8Array> {
    const { network, maxSilenceMs = MAX_SILENCE_MS } = this.#options;
    using stall = new StallGuard(maxSilenceMs, signal);
    const request = { digest, offset: BigInt(offset), repository };
    const call = network.client(BlobService, node).read(request, { signal: stall.signal, timeoutMs: 0 });
    const answers = call[Symbol.asyncIterator]();
    const { value, done } = await stall.guard(answers.next());
    if (done) return;
    if (value.ticket.length === 0) {
      yield value.data;
      return;
    }
    using stream = await stall.guard(network.streams.open(node, value, stall.signal));
    const chunks = stream.data()[Symbol.asyncIterator]();
    for (;;) {
      const { value, done } = await stall.guard(chunks.next());
      if (done) return;
      yield value;
    }
  }
}

/** Returns the ids of other reachable nodes that run an image. */
function runningOn(core: Pick<ClusterCore, "list">, image: string): string[] {
  return core.list().filter(({ isSelf, isLive, workload }) =>
    !isSelf && isLive && workload.sourceRequest?.imageDigest === image
  ).map(({ nodeId }) => nodeId);
}

function shuffled<T>(items: readonly T[]): T[] {
  return items.map((item) => ({ item, order: Math.random() })).sort((a, b) => a.order - b.order)
    .map(({ item }) => item);
}
