import type { VmSpawnRequest, WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { SignatureRule } from "../../../runtime/image/mod.ts";
import { backoffMs } from "../../../runtime/lib/backoff.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { ClusterCore } from "../../cluster/state/core/cluster_core.ts";
import { hasEnded } from "../../cluster/state/core/instances.ts";
import type { NodeSummary } from "../../cluster/state/core/reads.ts";
import { Rendezvous } from "../../cluster/state/core/rendezvous.ts";
import { TAG } from "../../cluster/state/core/tags.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { isPortable } from "../../spec/directories.ts";
import { failoverOf } from "../../spec/failover.ts";
import { copiesOf } from "../volumes/core/mirroring.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";
import { type ImageRecords, versionName } from "./image_records.ts";
import type { Images } from "./images.ts";
import { mountedImages } from "../../spec/mounted_images.ts";

/** Number of nodes that keep a spare copy of an image. */
export const IMAGE_HOLDERS = 3;
/** Interval at which a node looks for images that it must keep, milliseconds. */
export const SPARE_INTERVAL_MS = 3_000;
/** Interval at which a node checks that it still has such an image, and maximum backoff after failed downloads, milliseconds. */
export const SPARE_AGAIN_MS = 300_000;

export interface SpareImagesOptions {
  nodeId: string;
  core: Pick<ClusterCore, "list" | "nodes">;
  schedules: { list(): readonly { request: VmSpawnRequest }[] };
  /** `hasCopies` reports whether an application has asked to survive the loss of a node. */
  apps: { hasCopies(application: string): boolean };
  images: Pick<Images, "ensure">;
  imageRecords: Pick<ImageRecords, "get" | "list">;
  volumeRecords: Pick<VolumeRecords, "registers">;
  /** Returns the signatures that this node's policy requires of an image. */
  signatureRules: (imageRef: string) => readonly SignatureRule[];
  /** Returns the time of a monotonic clock, milliseconds. */
  steadyMs: () => number;
  signal: AbortSignal;
  log: Log;
}

/** An image that must survive the loss of a node. */
interface Needed {
  imageRef: string;
  digest: string;
  /** Id of a node that can run it. */
  nodeId: string;
  /** Whether this node may start it after a failover, so that it needs the signatures too. */
  startsHere?: boolean;
}

/**
 * Keeps spare copies of loaded images, which no registry has, and of the images of applications with copies, whose registry may refuse
 * them by then. So workloads and schedules can start after the node with their image has failed.
 * The live nodes that rank highest for an image by rendezvous hashing download it. They are among the nodes that
 * any other one asks for this image. Signatures come only from the registry, so all nodes keep a pulled image that needs one.
 *
 * A node with a copy of a mirrored volume also keeps the images of that volume's workloads, so that a failover needs no registry.
 */
export class SpareImages {
  readonly #options: SpareImagesOptions;
  /** Time of the next check of each image that this node keeps, and the number of failed downloads in a row, by `versionName`. */
  readonly #kept = new Map<string, { dueMs: number; failures: number }>();
  #isFetching = false;

  constructor(options: SpareImagesOptions) {
    this.#options = options;
  }

  /** Downloads the images that this node must keep, one at a time. Call it every {@linkcode SPARE_INTERVAL_MS}. Never throws. */
  async fetch(): Promise<void> {
    if (this.#isFetching) return;
    this.#isFetching = true;
    try {
      const own = new Map([...this.#own(), ...this.#ofMirrors()]);
      for (const version of this.#kept.keys()) if (!own.has(version)) this.#kept.delete(version);
      for (const [version, image] of own) await this.#keep(version, image);
    } catch (error) {
      const { signal, log } = this.#options;
      if (!signal.aborted) {
        log.warn("cannot fetch the images that this node would need for a failover", {
          reason: reasonOf(error),
        });
      }
    } finally {
      this.#isFetching = false;
    }
  }

  async #keep(version: string, { imageRef, digest, startsHere }: Needed): Promise<void> {
    const { images, signatureRules, steadyMs, signal, log } = this.#options;
    const { dueMs = -Infinity, failures = 0 } = this.#kept.get(version) ?? {};
    if (steadyMs() < dueMs) return;
    try {
      await images.ensure(imageRef, {
        digest,
        signatures: startsHere ? signatureRules(imageRef) : [],
        signal,
      });
      this.#kept.set(version, { dueMs: steadyMs() + SPARE_AGAIN_MS, failures: 0 });
    } catch (error) {
      signal.throwIfAborted();
      const delayMs = backoffMs(failures, { firstMs: SPARE_INTERVAL_MS, maxMs: SPARE_AGAIN_MS });
      this.#kept.set(version, { dueMs: steadyMs() + delayMs, failures: failures + 1 });
      log.warn("cannot fetch an image that this node would need for a failover", {
        image: imageRef,
        digest,
        reason: reasonOf(error),
      });
    }
  }

  /** Returns the images of other nodes' workloads that can fail over to this node's copies of their volumes. */
  #ofMirrors(): Map<string, Needed> {
    const { nodeId: selfId, core, volumeRecords } = this.#options;
    const needed = new Map<string, Needed>();
    const mirrored = new Set(
      volumeRecords.registers().filter((each) => copiesOf(each).some(({ nodeId }) => nodeId === selfId))
        .map(({ name }) => name),
    );
    if (mirrored.size === 0) return needed;
    for (const { nodeId, workload, workload: { sourceRequest: request } } of core.list()) {
      if (nodeId === selfId || !request?.imageDigest) continue;
      if (!requestedVolumes(request).some((name) => mirrored.has(name))) continue;
      if (!mayStartElsewhere(workload, true)) continue;
      const { imageRef, imageDigest: digest } = request;
      // Not the key of a spare copy, which lacks the signatures.
      needed.set(`mirror ${versionName(imageRef, digest)}`, { imageRef, digest, nodeId, startsHere: true });
      addMounted(needed, { request, nodeId });
    }
    return needed;
  }

  /** Returns this node's share of the spare copies, by `versionName`. */
  #own(): Map<string, Needed> {
    const { nodeId: selfId, core, signatureRules } = this.#options;
    const needed = this.#needed();
    if (needed.size === 0) return needed;
    const keepers = keepersOf(core.nodes());
    return new Map([...needed].filter(([, image]) => {
      const needsSignature = image.startsHere && signatureRules(image.imageRef).length > 0;
      return keepers(image, { fallbackId: selfId, isEverywhere: needsSignature }).includes(selfId);
    }));
  }

  /** Returns the images that get spare copies, of workloads and schedules that can start without their node, by `versionName`. */
  #needed(): Map<string, Needed> {
    const { core, schedules, apps, imageRecords } = this.#options;
    const needed = new Map<string, Needed>();
    const latest = new Set(imageRecords.list().map(({ name, digest }) => versionName(name, digest)));
    const isRespawning = core.nodes().some(({ member }) => member?.tags[TAG.respawn] !== undefined);
    const seen = new Set<string>();
    for (const { nodeId, workload } of core.list()) {
      const request = workload.sourceRequest;
      if (
        request === undefined || !mayStartElsewhere(workload, isRespawning)
      ) continue;
      addMounted(needed, { request, nodeId });
      const { imageRef, imageDigest } = request;
      // The nodes with the mirrors of a workload keep its image.
      const isProtected = !workload.mirrored && request.replica !== undefined &&
        apps.hasCopies(request.replica.application);
      const key = `${imageRef} ${imageDigest} ${isProtected}`;
      if (imageDigest === "" || (!isProtected && latest.size === 0) || seen.has(key)) continue;
      seen.add(key);
      const version = versionName(imageRef, imageDigest);
      // A workload keeps its version of an image, also after a later one was loaded under the same name.
      if (latest.has(version) || imageRecords.get(imageRef)) {
        needed.set(version, { imageRef, digest: imageDigest, nodeId });
      } else if (isProtected) {
        needed.set(version, { imageRef, digest: imageDigest, nodeId, startsHere: true });
      }
    }
    for (const { request } of schedules.list()) {
      const { imageRef, imageDigest } = request;
      const loaded = isPortable(request) ? imageRecords.get(imageRef) : undefined;
      if (loaded === undefined) continue;
      const digest = imageDigest || loaded.digest;
      needed.set(versionName(imageRef, digest), { imageRef, digest, nodeId: loaded.nodeId });
    }
    return needed;
  }
}

function addMounted(
  needed: Map<string, Needed>,
  { request, nodeId }: { request: VmSpawnRequest; nodeId: string },
): void {
  for (const { imageRef, imageDigest: digest } of mountedImages(request)) {
    needed.set(versionName(imageRef, digest), { imageRef, digest, nodeId });
  }
}

/**
 * Returns a function that gives the ids of the live nodes that keep spare copies of an image. Only those with the architecture of the node that
 * runs it can store it. If that node is unknown, the architecture of the node `fallbackId` is assumed. With `isEverywhere`, it
 * gives all that can store it.
 */
export function keepersOf(
  all: readonly NodeSummary[],
): (
  image: Pick<Needed, "digest" | "nodeId">,
  options?: { fallbackId?: string; isEverywhere?: boolean },
) => string[] {
  const nodes = all.filter(({ kind }) => kind === "hypercore");
  const architectures = new Map(nodes.map((node) => [node.id, architectureOf(node)]));
  const live = Map.groupBy(nodes.filter(({ life }) => life === "live"), architectureOf);
  const rankings = new Map(
    Array.from(live, ([architecture, able]) => [architecture, new Rendezvous(able.map(({ id }) => id))]),
  );
  return ({ digest, nodeId }, { fallbackId = nodeId, isEverywhere } = {}) =>
    rankings.get(architectures.get(nodeId) ?? architectures.get(fallbackId))
      ?.first(`image/${digest}`, isEverywhere ? nodes.length : IMAGE_HOLDERS) ?? [];
}

/** Reports whether a workload can start elsewhere after its node has failed: by itself, or when `node lost` restores its volumes. */
function mayStartElsewhere(workload: WorkloadState, isRespawning: boolean): boolean {
  const request = workload.sourceRequest!;
  if (hasEnded(workload) || !isPortable(request)) return false;
  // `start` replaces a stopped replica of a lost node, and `node lost` continues any workload with its volumes.
  const respawns = isRespawning || requestedVolumes(request).length > 0;
  const failover = failoverOf(workload, { status: "running", respawns });
  return failover.failsOver || (failover.reason === "no-mirror" && request.backup !== undefined);
}

function architectureOf({ member }: NodeSummary): string | undefined {
  return member?.tags[TAG.arch];
}
