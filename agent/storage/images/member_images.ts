import { BlobService, type FindBlobsResponse } from "../../../proto/gen/hypercore/v1/blob_pb.ts";
import {
  type FindOptions,
  type ImageMembers,
  type MemberBlobs,
  parseReference,
  type ReadOptions,
  repositoryOf,
  StallGuard,
} from "../../../runtime/image/mod.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { Rendezvous } from "../../cluster/core/rendezvous.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { Fetchers } from "./blob_service.ts";
import type { ImageRecords } from "./image_records.ts";
import { type ImageVersion, usesImage } from "../../spec/mounted_images.ts";

/**
 * Maximum number of members to query for an image, in each of two groups: the members that rank highest by rendezvous hashing, and
 * the members that run the image.
 */
const MAX_ASKED = 32;
/**
 * Number of nodes from each group of candidates that are asked for an image at first. If all were asked, a
 * deployment to many nodes would connect every node to every other.
 */
const FIRST_ASKED = 3;
/**
 * Stall timeout of a download from another node, in milliseconds. The download then resumes from the next
 * source.
 */
const MAX_SILENCE_MS = 6_000;

export interface MemberImagesOptions {
  nodeId: string;
  core: Pick<ClusterCore, "lockManagers" | "lifeOf" | "list">;
  imageRecords: Pick<ImageRecords, "list">;
  network: Pick<PeerNetwork, "client" | "streams">;
  fetchers: Fetchers;
  /**
   * Stall timeout of a download from another node, in milliseconds. Defaults to {@linkcode MAX_SILENCE_MS}.
   */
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
   * Finds members that have blobs of an image. Queries the members on which the image was loaded, a few that
   * run it, and the few that rank highest for it by rendezvous hashing. Further members are queried only when
   * these cannot provide a needed blob.
   *
   * If several nodes start to download the image at the same time, the highest-ranked member that responds
   * selects the node that pulls from the registry.
   */
  async find(image: string, digests: readonly string[], options: FindOptions): Promise<MemberBlobs> {
    const { nodeId, fetchers } = this.#options;
    const { isStarting, signal } = options;
    const holders = new Map<string, string[]>();
    const failed = new Set<string>();
    const ask = async (id: string) => {
      if (id === nodeId) return isStarting ? fetchers.start(image, nodeId) : fetchers.sources(image, nodeId);
      const answer = await this.#ask(id, { image, digests: [...digests], starting: isStarting }, signal);
      if (answer === undefined) failed.add(id);
      for (const digest of answer?.digests ?? []) holders.set(digest, [...holders.get(digest) ?? [], id]);
      return answer?.nodes;
    };
    const { first, further } = this.#candidates(image);
    const earlier = (await Promise.all(first.map(ask))).find((nodes) => nodes !== undefined) ?? [];
    // Ask the remaining members for the image's blobs in batches of growing size. Otherwise, one slow node
    // would trigger calls to all other nodes at once, which would slow it down even more.
    const waves = growingWaves(further).map((ids) => {
      let answers: Promise<unknown> | undefined;
      return () => answers ??= Promise.all(ids.map(ask));
    });
    async function* sources(digest: string): AsyncIterable<string> {
      const tried = new Set([nodeId]);
      const untried = (ids: readonly string[]) => {
        const fresh = new Set(ids).difference(tried);
        for (const id of fresh) tried.add(id);
        return fresh;
      };
      yield* untried([...earlier, ...shuffled(holders.get(digest) ?? [])]);
      for (const askWave of waves) {
        await askWave();
        yield* untried(shuffled(holders.get(digest) ?? []));
      }
    }
    return {
      get isIncomplete() {
        return failed.size > 0;
      },
      async has(digest) {
        for (const askWave of waves) if (!holders.has(digest)) await askWave();
        return holders.has(digest);
      },
      read: (digest, range) => this.#read(sources(digest), { digest, failed }, range),
    };
  }

  /**
   * Returns whether a node has this version of an image in the image's repository. A node that does not respond
   * counts as lacking the image. Throws only if the signal aborts.
   */
  async isOn(nodeId: string, { imageRef, imageDigest }: ImageVersion, signal: AbortSignal): Promise<boolean> {
    const repository = repositoryOf(parseReference(imageRef));
    const range = { offset: 0, endBytes: 1, repository, signal };
    const start = await Array.fromAsync(
      this.#read([nodeId], { digest: imageDigest, failed: new Set() }, range),
    );
    return start.length > 0;
  }

  /**
   * Returns the ids of the nodes to ask for an image: those in `first`, and then those in `further`. `first`
   * begins with the nodes that coordinate the pulls of this image, in order of priority.
   */
  #candidates(image: string): { first: string[]; further: string[] } {
    const { nodeId, core, imageRecords } = this.#options;
    const ranked = core.lockManagers(`image/${image}`, MAX_ASKED);
    // Rank the nodes that run the image as download sources. Hashing this node's id gives each downloading
    // node a different ranking, which spreads the load. The ranking stays the same throughout one pull, so
    // that connections are reused.
    const running = new Rendezvous(new Set(runningOn(core, image))).first(`${nodeId}/${image}`, MAX_ASKED);
    const loaders = imageRecords.list().filter(({ digest }) => digest === image).map(({ nodeId }) => nodeId)
      .filter((id) => core.lifeOf(id) === "live").slice(0, FIRST_ASKED);
    const first = new Set([...ranked.slice(0, FIRST_ASKED), ...running.slice(0, FIRST_ASKED), ...loaders]);
    return { first: [...first], further: [...new Set([...ranked, ...running]).difference(first)] };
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
      log.debug("cannot get the list of images from another node", { node: id, reason: reasonOf(error) });
      return undefined;
    }
  }

  /**
   * Reads a blob, trying one node after another. Adds a node to `failed` if it fails for a reason other than
   * not having the blob.
   */
  async *#read(
    nodes: Iterable<string> | AsyncIterable<string>,
    { digest, failed }: { digest: string; failed: Set<string> },
    { offset, endBytes, repository, signal }: ReadOptions,
  ): AsyncIterable<Uint8Array> {
    let position = offset;
    for await (const node of nodes) {
      // Skip nodes that are not live. The list of nodes to download from can include dead ones, and waiting
      // for each of them would delay a replica that is failing over.
      if (this.#options.core.lifeOf(node) !== "live") continue;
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
        this.#options.log.debug("cannot get an image layer from another node", {
          node,
          digest,
          reason: reasonOf(error),
        });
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

/**
 * Returns the ids of other reachable nodes that run an image. Skips workloads that are still starting,
 * because their node may itself be looking for the image.
 */
function runningOn(core: Pick<ClusterCore, "list">, image: string): string[] {
  return core.list().filter(({ isSelf, isLive, workload }) =>
    !isSelf && isLive && workload.status !== "starting" && usesImage(workload.sourceRequest, image)
  ).map(({ nodeId }) => nodeId);
}

/** Splits nodes into batches to ask one after another. Each batch is twice as large as the one before. */
function growingWaves(ids: readonly string[], size = FIRST_ASKED): string[][] {
  return ids.length === 0 ? [] : [ids.slice(0, size), ...growingWaves(ids.slice(size), 2 * size)];
}

function shuffled<T>(items: readonly T[]): T[] {
  return items.map((item) => ({ item, order: Math.random() })).sort((a, b) => a.order - b.order)
    .map(({ item }) => item);
}
