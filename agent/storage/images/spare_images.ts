import type { VmSpawnRequest, WorkloadState } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { SignatureRule } from "../../../runtime/image/mod.ts";
import { backoffMs } from "../../../runtime/lib/backoff.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import type { NodeSummary } from "../../cluster/core/reads.ts";
import { Rendezvous } from "../../cluster/core/rendezvous.ts";
import { TAG } from "../../cluster/core/tags.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { isPortable } from "../../spec/directories.ts";
import { failoverOf } from "../../spec/failover.ts";
import { copiesOf } from "../volumes/core/mirroring.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";
import { type ImageRecords, versionName } from "./image_records.ts";
import type { Images } from "./images.ts";
import type { MemberImages } from "./member_images.ts";
import { spareCandidates } from "./spare_candidates.ts";
import { conditionsOf } from "../../cluster/core/liveness/conditions.ts";
import { tagOf } from "../../../runtime/lib/error_tags.ts";
import { mountedImages } from "../../spec/mounted_images.ts";

/** Number of nodes that keep an image that no registry has, or that belongs to an application with mirrored volumes. */
export const IMAGE_HOLDERS = 3;
/**
 * How often a node checks which container images it must keep ready for a failover of other nodes' workloads,
 * in milliseconds.
 */
export const SPARE_INTERVAL_MS = 3_000;
/**
 * How often a node checks that it still has each image that it keeps ready for a failover, in milliseconds.
 * Also the maximum backoff after failed downloads.
 */
export const SPARE_AGAIN_MS = 300_000;
/**
 * How long each candidate for the spare of an image has for the download before the next candidate tries, in
 * milliseconds.
 */
export const SPARE_TURN_MS = 60_000;

export interface SpareImagesOptions {
  nodeId: string;
  core: Pick<ClusterCore, "list" | "nodes">;
  schedules: { all(): readonly { request: VmSpawnRequest }[] };
  /**
   * `hasCopies` returns whether an application has requested several copies of its volumes, and so must
   * survive the loss of a node.
   */
  apps: { hasCopies(application: string): boolean };
  images: Pick<Images, "ensure">;
  members: Pick<MemberImages, "isOn">;
  imageRecords: Pick<ImageRecords, "get" | "list">;
  volumeRecords: Pick<VolumeRecords, "registers">;
  /** Returns the signatures that this node's policy requires of an image. */
  signatureRules: (imageRef: string) => readonly SignatureRule[];
  /** Returns the time of a monotonic clock, in milliseconds. */
  steadyMs: () => number;
  signal: AbortSignal;
  log: Log;
}

/** An image that must survive the loss of a node. */
interface Needed {
  imageRef: string;
  digest: string;
  /** Id of a node that can run the image, which determines the required CPU architecture. */
  nodeId: string;
  /** Whether this node may start the image after a failover, and therefore needs its signatures too. */
  startsHere?: boolean;
  /**
   * Ids of the nodes that try in turn to keep the image, if one spare is enough. Absent if this node keeps the
   * image in any case.
   */
  candidates?: readonly string[];
}

/**
 * Keeps spare copies of images, so that workloads and schedules can start after the node with their image has
 * failed. A registry is no substitute, because it may be unavailable or may have deleted the digest.
 *
 * - Every image that can fail over has one spare, unless a second node runs the image anyway.
 * - {@linkcode IMAGE_HOLDERS} nodes keep an image that was loaded from an archive, and the images of applications
 *   with mirrored volumes. If such an application's image requires a signature, all nodes keep the image, because
 *   signatures come only from the registry.
 * - A node with a copy of a mirrored volume keeps the images of that volume's workloads.
 *
 * The live nodes that rank highest for an image by rendezvous hashing download it. Every other node asks them
 * when it looks for that image.
 */
export class SpareImages {
  readonly #options: SpareImagesOptions;
  /**
   * For each image that this node keeps: the time of the next check, and the number of consecutive failed
   * downloads. Keyed by `versionName`.
   */
  readonly #kept = new Map<string, { dueMs: number; failures: number }>();

  constructor(options: SpareImagesOptions) {
    this.#options = options;
  }

  /** Downloads the images that this node must keep, one at a time. Call it every {@linkcode SPARE_INTERVAL_MS}. Never throws. */
  async fetch(): Promise<void> {
    const { nodeId, steadyMs, signal, log } = this.#options;
    try {
      const needed = this.#needed();
      const own = new Map([...this.#ofMirrors(), ...this.#own(needed), ...this.#singleSpares(needed)]);
      for (const version of this.#kept.keys()) if (!own.has(version)) this.#kept.delete(version);
      for (const [version, { candidates = [] }] of own) {
        const turn = Math.max(0, candidates.indexOf(nodeId));
        if (this.#kept.has(version)) continue;
        this.#kept.set(version, { dueMs: steadyMs() + turn * SPARE_TURN_MS, failures: 0 });
      }
      for (const [version, image] of own) await this.#keep(version, image);
    } catch (error) {
      if (!signal.aborted) {
        log.warn("cannot fetch the images that this node would need for a failover", {
          reason: reasonOf(error),
        });
      }
    }
  }

  async #keep(version: string, image: Needed): Promise<void> {
    const { images, signatureRules, steadyMs, signal, log } = this.#options;
    const { imageRef, digest, startsHere } = image;
    const { dueMs, failures } = this.#kept.get(version)!;
    if (steadyMs() < dueMs) return;
    try {
      if (!await this.#isKeptElsewhere(image)) {
        const signatures = startsHere ? signatureRules(imageRef) : [];
        await images.ensure(imageRef, { digest, signatures, signal });
      }
      this.#kept.set(version, { dueMs: steadyMs() + SPARE_AGAIN_MS, failures: 0 });
    } catch (error) {
      signal.throwIfAborted();
      // A digest never gains a variant for this node's CPU, and nothing fails over to a node that cannot run it.
      if (tagOf(error) === "other-platform") {
        return void this.#kept.set(version, { dueMs: Infinity, failures });
      }
      const delayMs = backoffMs(failures, { firstMs: SPARE_INTERVAL_MS, maxMs: SPARE_AGAIN_MS });
      this.#kept.set(version, { dueMs: steadyMs() + delayMs, failures: failures + 1 });
      log.warn("cannot fetch an image that this node would need for a failover", {
        image: imageRef,
        digest,
        reason: reasonOf(error),
      });
    }
  }

  /** Returns whether another candidate has the one spare of an image. */
  async #isKeptElsewhere({ imageRef, digest, candidates = [] }: Needed): Promise<boolean> {
    const { nodeId, members, signal } = this.#options;
    const others = candidates.filter((id) => id !== nodeId);
    const answers = others.map((id) => members.isOn(id, { imageRef, imageDigest: digest }, signal));
    return (await Promise.all(answers)).includes(true);
  }

  /**
   * Returns the images that only one node runs, and for whose spare this node is a candidate. Leaves out the
   * images in `needed`, which several nodes keep.
   */
  #singleSpares(needed: ReadonlyMap<string, Needed>): Map<string, Needed> {
    const { nodeId: selfId, core } = this.#options;
    const nodes = core.nodes().filter(({ kind }) => kind === "hypercore");
    const architectures = new Map(nodes.map((node) => [node.id, architectureOf(node)]));
    const isRespawning = hasRespawner(nodes);
    const candidatesOf = spareCandidates(nodes.map((node) => ({
      ...node,
      tags: { ...node.member?.tags, ...node.header?.tags },
      conditions: conditionsOf(node),
    })));
    // The node of a starting workload may not have the image yet, so the spare would come from the registry.
    const started = core.list().filter(({ workload }) =>
      workload.sourceRequest?.imageDigest && workload.status !== "starting" && !hasEnded(workload)
    );
    const byImage = Map.groupBy(
      started,
      ({ nodeId, workload: { sourceRequest } }) =>
        `${sourceRequest!.imageRef} ${sourceRequest!.imageDigest} ${architectures.get(nodeId)}`,
    );
    const spares = new Map<string, Needed>();
    for (const users of byImage.values()) {
      const live = users.filter(({ isLive }) => isLive);
      if (new Set(live.map(({ nodeId }) => nodeId)).size > 1) continue;
      // The nodes with the mirrors keep the image of a mirrored workload.
      if (!users.some(({ workload }) => !workload.mirrored && mayStartElsewhere(workload, isRespawning))) {
        continue;
      }
      const { nodeId, workload } = live.at(0) ?? users[0];
      const { imageRef, imageDigest: digest } = workload.sourceRequest!;
      const candidates = candidatesOf({ digest, nodeId });
      if (!candidates.includes(selfId)) continue;
      const version = versionName(imageRef, digest);
      if (needed.has(version)) continue;
      // The key includes the candidates, so that they take turns again as soon as one of them fails.
      spares.set(`${candidates} ${version}`, { imageRef, digest, nodeId, startsHere: true, candidates });
    }
    return spares;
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
      // This node may have to start the image after a failover, so it must download the image's signatures as
      // well. Give the map key a prefix, because the same image may have another entry as a backup copy for
      // other nodes, which is downloaded without signatures.
      needed.set(`mirror ${versionName(imageRef, digest)}`, { imageRef, digest, nodeId, startsHere: true });
      addMounted(needed, { request, nodeId });
    }
    return needed;
  }

  /** Returns the images in `needed` that this node must keep, by `versionName`. */
  #own(needed: Map<string, Needed>): Map<string, Needed> {
    const { nodeId: selfId, core, signatureRules } = this.#options;
    if (needed.size === 0) return needed;
    const keepers = spareImageNodes(core.nodes());
    return new Map([...needed].filter(([, image]) => {
      const needsSignature = image.startsHere && signatureRules(image.imageRef).length > 0;
      return keepers(image, { fallbackId: selfId, isEverywhere: needsSignature }).includes(selfId);
    }));
  }

  /**
   * Returns the images that {@linkcode IMAGE_HOLDERS} nodes keep, by `versionName`. They belong to workloads and schedules that
   * can start on another node.
   */
  #needed(): Map<string, Needed> {
    const { core, schedules, apps, imageRecords } = this.#options;
    const needed = new Map<string, Needed>();
    const latest = new Set(imageRecords.list().map(({ name, digest }) => versionName(name, digest)));
    const isRespawning = hasRespawner(core.nodes());
    const seen = new Set<string>();
    for (const { nodeId, workload } of core.list()) {
      const request = workload.sourceRequest;
      if (
        request === undefined || !mayStartElsewhere(workload, isRespawning)
      ) continue;
      addMounted(needed, { request, nodeId });
      const { imageRef, imageDigest } = request;
      // A workload with mirrored volumes needs no spare copies of its image, because the nodes with the
      // mirrors keep that image anyway.
      const isProtected = !workload.mirrored && request.replica !== undefined &&
        apps.hasCopies(request.replica.application);
      const key = `${imageRef} ${imageDigest} ${isProtected}`;
      if (imageDigest === "" || (!isProtected && latest.size === 0) || seen.has(key)) continue;
      seen.add(key);
      const version = versionName(imageRef, imageDigest);
      // For an image that was loaded from an archive, keep the version that the workload runs, even if a
      // newer one has since been loaded under the same name.
      if (latest.has(version) || imageRecords.get(imageRef)) {
        needed.set(version, { imageRef, digest: imageDigest, nodeId });
      } else if (isProtected) {
        needed.set(version, { imageRef, digest: imageDigest, nodeId, startsHere: true });
      }
    }
    for (const { request } of schedules.all()) {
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
 * Returns a function that returns the ids of the live nodes that keep spare copies of an image. Only nodes
 * with the same CPU architecture as the node that runs the image qualify. If that node is unknown, the
 * architecture of the node `fallbackId` is used. With `isEverywhere`, all qualifying nodes are returned.
 */
export function spareImageNodes(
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

/**
 * Returns whether a workload can start on another node after its node has failed, either automatically or
 * when `node lost` restores its volumes.
 */
function mayStartElsewhere(workload: WorkloadState, isRespawning: boolean): boolean {
  const request = workload.sourceRequest!;
  if (hasEnded(workload) || !isPortable(request)) return false;
  // Evaluate the workload as if it were running, and as if it were rescheduled automatically if it has
  // volumes. An operator can bring such workloads up on another node: `start` does so for a stopped replica,
  // and `node lost` for any workload with volumes.
  const respawns = isRespawning || requestedVolumes(request).length > 0;
  const failover = failoverOf(workload, { status: "running", respawns });
  return failover.failsOver || failover.reason === "writes-share" ||
    (failover.reason === "no-mirror" && request.backup !== undefined);
}

/** Returns whether any node reschedules the standalone workloads of failed nodes. */
function hasRespawner(nodes: readonly NodeSummary[]): boolean {
  return nodes.some(({ member }) => member?.tags[TAG.respawn] !== undefined);
}

function architectureOf({ member }: NodeSummary): string | undefined {
  return member?.tags[TAG.arch];
}
