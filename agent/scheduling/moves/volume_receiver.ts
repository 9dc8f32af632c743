import type { Client } from "@connectrpc/connect";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type TransferredVolume, TransferService } from "../../../proto/gen/hypercore/v1/transfer_pb.ts";
import type { Images } from "../../storage/images/images.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { counted, type OnProgress } from "../../../runtime/lib/progress.ts";
import { FileReceiver, type OpenPass, requireRsync } from "../../../runtime/volumes/rsync.ts";
import type { BackupCustody } from "../../storage/backups/backup_custody.ts";
import type { Restic } from "../../storage/backups/restic.ts";
import type { NodeIdentity } from "../../trust/beacon/identity.ts";
import { signCommand } from "../../trust/beacon/signed_command.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { Takeovers } from "../../storage/mirrors/takeovers.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import type { IncomingVolumes, ReceiveOptions, SourceLease } from "../placement/local_node.ts";
import { withoutVolumes } from "../placement/volume_nodes.ts";
import { nextCopy } from "../../storage/volumes/core/epochs.ts";
import type { NodeVolumes } from "../../storage/volumes/node_volumes.ts";
import { randomId } from "../../storage/volumes/vote_store.ts";
import type { TransferPeers } from "../../workloads/context.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { idsOf, refusal, SourceHold } from "./source_hold.ts";
import { mountedImages } from "../../spec/mounted_images.ts";
import type { ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ServiceGroups } from "../../spec/service_groups.ts";
import type { VolumeRecords } from "../../storage/volumes/volume_records.ts";
import { expectsTraffic, hasDependents, isSingle, serviceExpectsTraffic } from "../../spec/traffic.ts";
import { findListeners } from "../placement/listeners.ts";
import { movesStopFirst } from "./core/move_order.ts";

/** Maximum number of copy passes before the workload is stopped for the final pass. */
const MAX_LIVE_PASSES = 3;
/**
 * A copy pass that takes less than this many milliseconds counts as short. Little is then left to copy, so
 * the workload is stopped for the final pass.
 */
const SHORT_PASS_MS = 2_000;

export interface VolumeReceiverOptions {
  network: Pick<PeerNetwork, "client" | "peer" | "streams">;
  identity: Pick<NodeIdentity, "nodeId" | "sign">;
  manager: Pick<WorkloadManager, "dryRun" | "requiredSignatures">;
  images: Pick<Images, "ensure">;
  volumes: Pick<NodeVolumes, "taken" | "requireSpace" | "operations">;
  /** Backup program (restic). A node must have it to run workloads with backups. */
  restic: Pick<Restic, "require">;
  custody: Pick<BackupCustody, "share">;
  takeovers: Pick<Takeovers, "prepare" | "switchOver" | "isInUse" | "switchBack">;
  apps: ServiceGroups & { releases(application: string): ServiceRelease[] };
  volumeRecords: Pick<VolumeRecords, "homes">;
}

/**
 * Transfers the volumes of workloads that move to this node: copies them while the workload runs, then
 * stops it and copies the changes. After a failure the workload stays on the source node, and the next attempt resumes the transfer.
 * Mirrored volumes are switched to their copies on this node instead.
 */
export class VolumeReceiver implements IncomingVolumes {
  readonly #options: VolumeReceiverOptions;
  /** Names of the volumes that this node is currently receiving from other nodes. */
  readonly #receiving = new Set<string>();

  constructor(options: VolumeReceiverOptions) {
    this.#options = options;
  }

  async receive(request: VmSpawnRequest, options: ReceiveOptions): Promise<SourceLease | undefined> {
    const { id, from, companions, signal } = options;
    const source = this.#options.network.client(TransferService, from);
    const { volumes } = await source.describe(
      { id, companionIds: idsOf(companions) },
      { signal, timeoutMs: 0 },
    );
    const stopsFirst = volumes.length > 0 || this.#stopsFirst(request) ||
      await this.#hasWorker(request, options);
    if (!stopsFirst) return undefined;
    if (volumes.some(({ name }) => this.#receiving.has(name))) {
      throw refusal(id, "its volumes are being copied to this node already");
    }
    for (const { name } of volumes) this.#receiving.add(name);
    try {
      return await this.#receive(request, { ...options, source, volumes });
    } finally {
      for (const { name } of volumes) this.#receiving.delete(name);
    }
  }

  /**
   * Moves volumes that no workload uses from the node `from` to this node. That node must have reserved them
   * for the transfer. Either all or none of them must be mirrored. This node becomes the primary of mirrored
   * volumes at once, and of unmirrored ones only after `Handover.accept`.
   */
  async take(
    volumes: readonly TransferredVolume[],
    { from, signal }: { from: string; signal: AbortSignal },
  ): Promise<void> {
    const { network, custody, takeovers, volumes: own } = this.#options;
    const names = volumes.map(({ name }) => name);
    const busy = names.find((name) => this.#receiving.has(name));
    if (busy !== undefined) {
      throw cannot(`receive volume "${busy}"`, "precondition", "it is being copied to this node already");
    }
    for (const name of names) this.#receiving.add(name);
    try {
      for (const { id } of volumes) await custody.share(id, signal);
      if (volumes.some(({ isMirrored }) => isMirrored)) {
        return await takeovers.switchOver({ names, from }, { signal });
      }
      await requireRsync();
      await own.requireSpace(volumes.map(({ name, sizeBytes }) => ({ name, sizeBytes: Number(sizeBytes) })));
      const source = network.client(TransferService, from);
      for (const volume of volumes) {
        const copy = await this.#copier(volume, { id: "", generation: 0, from, source });
        await copy({ isFinal: true, signal });
      }
      await this.#complete(volumes, from);
    } finally {
      for (const name of names) this.#receiving.delete(name);
    }
  }

  /**
   * Returns whether a moving replica must stop on the old node before it starts here. If this is true for one
   * service, it is true for all services that must run on the same node with it.
   */
  #stopsFirst({ replica }: VmSpawnRequest): boolean {
    if (replica === undefined) return false;
    const { apps, volumeRecords: { homes } } = this.#options;
    const names = [replica.service, ...apps.groupOf(replica).services.map(({ name }) => name)];
    const staying = homes.nodeOf(replica.application)?.replicas ?? {};
    return apps.releases(replica.application).some(({ service }) =>
      names.includes(service.name) && movesStopFirst(service, Object.hasOwn(staying, service.name))
    );
  }

  /** Returns whether a moving workload, or one that moves with it, is a single worker; see agent/spec/traffic.ts. */
  async #hasWorker(
    request: VmSpawnRequest,
    { id, companions, from, signal }: ReceiveOptions,
  ): Promise<boolean> {
    const { apps, network } = this.#options;
    const releases = request.replica === undefined ? [] : apps.releases(request.replica.application);
    const candidates = [id, ...idsOf(companions)].filter((each) => {
      const service = releases.find(({ replicaIds }) => replicaIds.includes(each))?.service;
      return service === undefined
        ? each === id && !expectsTraffic(request)
        : isSingle(service) && !serviceExpectsTraffic(service);
    });
    if (candidates.length === 0) return false;
    const services = releases.map(({ service }) => service);
    const isUncalled = releases.some(({ service, replicaIds }) =>
      replicaIds.some((each) => candidates.includes(each)) && !hasDependents(service.name, services)
    );
    if (isUncalled) return true;
    const listening = await findListeners(candidates, { nodeId: from, network, signal });
    return listening.length < candidates.length;
  }

  async #receive(
    request: VmSpawnRequest,
    options: ReceiveOptions & { source: Client<typeof TransferService>; volumes: TransferredVolume[] },
  ): Promise<SourceLease> {
    const { manager, images, restic, takeovers, volumes: own } = this.#options;
    const { id, from, signal, onPull: onProgress } = options;
    const volumes = options.volumes.filter(({ isMirrored }) => !isMirrored);
    const names = options.volumes.filter(({ isMirrored }) => isMirrored).map(({ name }) => name);
    const switched = names.length > 0 ? { names, from } : undefined;
    // Reject a move that includes both mirrored and unmirrored volumes, because their ownership cannot be
    // transferred in one atomic step.
    const plain = switched && volumes.find((volume) => volume.id !== "");
    if (plain !== undefined) {
      throw refusal(id, `volume "${plain.name}" is not mirrored yet, unlike others that move with it`);
    }
    const check = () => manager.dryRun(withoutVolumes(request));
    // Run all checks and pull the image before moving any volume, so that a failure in these steps does not
    // interrupt the workload.
    if (volumes.length > 0) await requireRsync();
    if (request.backup !== undefined) await restic.require();
    await check();
    await own.requireSpace(volumes.map(({ name, sizeBytes }) => ({ name, sizeBytes: Number(sizeBytes) })));
    const signatures = await manager.requiredSignatures(withoutVolumes(request));
    await images.ensure(request.imageRef, {
      digest: request.imageDigest || undefined,
      signatures,
      signal,
      onProgress,
    });
    for (const { imageRef, imageDigest } of [...mountedImages(request), ...options.companions ?? []]) {
      await images.ensure(imageRef, { digest: imageDigest || undefined, signal, onProgress });
    }
    // Make sure that the volumes' backups are stored on a node other than this one, which is about to have
    // the volumes themselves. Continue even if no node has space for the backups, because this move may be
    // what frees a full disk.
    for (const volume of options.volumes) await this.#options.custody.share(volume.id, signal);
    const copiers = await Promise.all(volumes.map((volume) => this.#copier(volume, options)));
    for (let pass = 1; pass <= MAX_LIVE_PASSES; pass++) {
      const startMs = performance.now();
      for (const copy of copiers) await copy({ isFinal: false, signal });
      if (switched) await takeovers.prepare(switched, signal);
      if (performance.now() - startMs < SHORT_PASS_MS) break;
    }
    await check();
    const beforeEnd = () => switched && takeovers.switchBack(switched);
    const hold = new SourceHold(options.source, {
      ...options,
      identity: this.#options.identity,
      isSettled: () => switched !== undefined && takeovers.isInUse(switched),
      beforeEnd,
    });
    try {
      await hold.begin();
      for (const copy of copiers) await copy({ isFinal: true, signal: hold.signal });
      await this.#complete(volumes, from);
      if (switched) {
        await takeovers.switchOver(switched, {
          signal: hold.signal,
          confirm: () => hold.confirm(),
        });
      }
      hold.signal.throwIfAborted();
      return hold;
    } catch (error) {
      await hold[Symbol.asyncDispose]();
      throw error;
    }
  }

  async #complete(volumes: readonly TransferredVolume[], from: string): Promise<void> {
    for (const { name, workload, target, ...epoch } of volumes) {
      const copy = epoch.id === "" ? undefined : nextCopy(epoch, randomId());
      await this.#options.volumes.taken.complete(
        { name, copy, workload, target, createdAtMs: Date.now() },
        from,
      );
    }
  }

  /** Returns a function that runs one copy pass for a volume: it transfers the files that changed since the previous pass. */
  async #copier(
    { name, sizeBytes, offersCompression }: TransferredVolume,
    { id, companions, from, source }: ReceiveOptions & { source: Client<typeof TransferService> },
  ): Promise<(pass: { isFinal: boolean; signal?: AbortSignal }) => Promise<void>> {
    const { network, volumes: { taken, operations } } = this.#options;
    let onProgress: OnProgress;
    const isCompressed = offersCompression && (await requireRsync()).canCompress;
    // Progress is measured in transferred bytes, whose total is unknown if the data is compressed.
    let totalBytes = isCompressed ? 0 : Number(sizeBytes);
    const open: OpenPass = async function* ({ sinceMs, ...pass }, signal) {
      const request = {
        ...pass,
        id,
        companionIds: idsOf(companions),
        volume: name,
        sinceMs: BigInt(sinceMs),
      };
      for await (const { startedAtMs, ...ticket } of source.read(request, { signal, timeoutMs: 0 })) {
        using stream = await network.streams.open(from, ticket, signal);
        const data = () => counted(stream.data(), onProgress);
        yield { stream: { data, send: (output) => stream.send(output) }, startedAtMs: Number(startedAtMs) };
      }
    };
    const receiver = new FileReceiver(await taken.begin(name), open, { isCompressed });
    return async ({ isFinal, signal = new AbortController().signal }) => {
      using operation = operations.begin(name, { kind: "move", totalBytes });
      onProgress = operation.report;
      // Only the first transfer of the volume has a known size. Later transfers send only the changes, so
      // report their total as zero.
      totalBytes = 0;
      try {
        await receiver.receive({ isFinal, signal });
      } catch (cause) {
        signal.throwIfAborted();
        const code = cause instanceof RuntimeError ? cause.code : "failed";
        throw cannot(`copy volume "${name}"`, code, reasonOf(cause), { cause });
      }
    };
  }
}

/**
 * Timeout of a `Give` call, which transfers the ownership of a moved workload to this node, in milliseconds.
 * The source node keeps the workload stopped only for a limited time, which must suffice for two attempts.
 */
const ANSWER_MS = 5_000;

export interface TransferCallsOptions {
  core: Pick<ClusterCore, "nodes">;
  network: Pick<PeerNetwork, "client">;
  identity: Pick<NodeIdentity, "nodeId" | "sign">;
}

/**
 * Asks other nodes about the transfer of workloads and volumes in a move. Implements {@linkcode
 * TransferPeers} with RPCs.
 */
export class TransferCalls implements TransferPeers {
  readonly #options: TransferCallsOptions;

  constructor(options: TransferCallsOptions) {
    this.#options = options;
  }

  async isGiven(nodeId: string, { id, generation }: { id: string; generation: number }): Promise<boolean> {
    const { network, identity } = this.#options;
    const headers = signCommand(
      identity,
      { call: "TransferService/Give", id, generation, to: nodeId },
      Date.now(),
    );
    const request = { id, generation: BigInt(generation) };
    return (await network.client(TransferService, nodeId).give(request, { headers, timeoutMs: ANSWER_MS }))
      .given;
  }

  async accept(nodeId: string, volumes: readonly string[]): Promise<string[]> {
    if (!this.isMember(nodeId)) return [];
    return (await this.#options.network.client(TransferService, nodeId).accept({ names: [...volumes] }))
      .names;
  }

  isMember(nodeId: string): boolean {
    return this.#options.core.nodes().some(({ id }) => id === nodeId);
  }
}
