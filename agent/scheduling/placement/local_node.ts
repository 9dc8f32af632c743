import { create } from "@bufbuild/protobuf";
import {
  type Offer,
  OfferSchema,
  type PolicyContext,
  type Replica,
  type VmSpawnRequest,
  type VmSpawnResponse,
  VmSpawnResponseSchema,
  type WorkloadState,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { fromUpstream } from "../../spec/upstream_fields.ts";
import type { PortAccessRecorder } from "../../network/ports/access/recorder.ts";
import type { CreateOptions } from "../../../runtime/engine.ts";
import { isInRepository, parseReference, repositoryOf } from "../../../runtime/image/mod.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { Takeovers } from "../../storage/mirrors/takeovers.ts";
import type { NodeBeacon } from "../../trust/beacon/node_beacon.ts";
import type { ClusterEvents } from "../../cluster/state/cluster_events.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { LocalState } from "../../cluster/core/contract.ts";
import { cordonNote } from "../../cluster/core/broadcast/state_tracker.ts";
import type { CoreDriver } from "../../cluster/state/core_driver.ts";
import type { DurableState, StoredDrain } from "../../cluster/state/durable.ts";
import type { Ingress } from "../../network/ingress/mod.ts";
import type { Images } from "../../storage/images/images.ts";
import { hasData, namedNode } from "../../spec/directories.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { workloadState } from "../../workloads/convert.ts";
import type { WorkloadRecord } from "../../workloads/labels.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { WorkloadStart } from "../../workloads/spawner.ts";
import type { Workload } from "../../workloads/workload.ts";
import { PendingMoves } from "./pending_moves.ts";
import type { SiblingLimit } from "./spreading.ts";
import { withoutVolumes } from "./volume_nodes.ts";
import { MORE_WORKLOADS } from "./workload_counts.ts";
import type { SealedLabels } from "../../cluster/state/sealed_labels.ts";
import { FEATURE_LEVEL, TAG } from "../../cluster/core/tags.ts";
import { mountedImages } from "../../spec/mounted_images.ts";

export interface LocalNodeOptions {
  nodeId: string;
  nodeName: string;
  manager: WorkloadManager;
  images: Pick<Images, "names" | "ensure">;
  config: { tags: Readonly<Record<string, string>> };
  core: Pick<ClusterCore, "isStopped" | "localChanged">;
  driver: Pick<CoreDriver, "input">;
  labels: Pick<SealedLabels, "seal">;
  durable: Pick<DurableState, "isCordoned" | "cordon" | "uncordon">;
  events: Pick<ClusterEvents, "emit">;
  /** Returns the policy fields of this node's published state. */
  policyContext: () => PolicyContext;
  beacon: Pick<NodeBeacon, "metadata" | "observations">;
  receiver: IncomingVolumes;
  takeovers: Pick<Takeovers, "failOver">;
  apps: Adopters;
  portAccess: Pick<PortAccessRecorder, "starting">;
  entry: Pick<Ingress, "tags" | "handOver">;
  /** Returns further state tags: the API's address, which logs this node has, and which writes it may have lost. */
  stateTags: () => Record<string, string>;
  /** Digests of this node's own settings, which are published in its state. See `NodeSettings.ownDigests`. */
  settingDigests: Readonly<Record<string, string>>;
}

/** Looks up workloads that applications have adopted as replicas. */
export interface Adopters {
  /**
   * Returns the replica that a standalone workload has become when an application adopted it. Returns
   * undefined if the workload was not adopted.
   */
  adopted(workload: { id: string; name?: string }): Replica | undefined;
}

export interface LocalStart extends CreateOptions, WorkloadStart {
  id: string;
  /** In a move: id of the node from which the workload's volumes are transferred. */
  dataFrom?: string;
  /** In a reschedule: id of the failed node whose mirrored volumes this node takes over. */
  lostNodeId?: string;
  /**
   * Whether the workload is returning to its node after a failed move or update. The node then accepts it
   * even if it is cordoned.
   */
  isReturning?: boolean;
  siblings?: SiblingLimit;
  /**
   * How many workloads this node was assumed to run when it was chosen for the new workload. If it has more
   * by now, it rejects the start, because another node may be a better choice.
   */
  maxWorkloads?: number;
  /** In a move: whether the workload belongs to a stateful set. */
  isSetMember?: boolean;
  /** If the workload is being moved: the other workloads that must move together with it. */
  companions?: readonly Companion[];
}

/** Transfers the volumes of workloads that move to this node. */
export interface IncomingVolumes {
  /**
   * Transfers a workload's volumes to this node. Returns undefined if it has no volumes and the new instance
   * may start while the old one is running.
   */
  receive(request: VmSpawnRequest, options: ReceiveOptions): Promise<SourceLease | undefined>;
}

export interface ReceiveOptions extends CreateOptions {
  id: string;
  /** Generation (count of starts) of the workload's new instance on this node. */
  generation: number;
  /** Id of the node that has the volumes. */
  from: string;
  /**
   * The other workloads in the moved workload's group. They stop together with it, and their volumes and
   * images are fetched too.
   */
  companions?: readonly Companion[];
}

/** A workload that must move together with another workload, because they share volumes. */
export interface Companion {
  id: string;
  imageRef: string;
  imageDigest: string;
}

/**
 * Lease that keeps a workload stopped on the source node after its volumes were transferred to this node. The lease ends when it is
 * disposed, or when this node takes over the workload.
 */
export interface SourceLease extends AsyncDisposable {
  /**
   * Generation (count of starts) of the workload's instance on this node. It is higher than that of the
   * instance on the source node.
   */
  generation: number;
  /** Aborts when the lease is lost. The source node may then restart the workload. */
  signal: AbortSignal;
  /** Names of all volumes that were transferred. */
  volumes: readonly string[];
}

/**
 * This node's role in the placement of workloads: tells other nodes whether it can run a workload, starts
 * workloads, and publishes its own state.
 */
export class LocalNode {
  readonly pendingMoves = new PendingMoves(() => this.changed());
  readonly #options: LocalNodeOptions;
  /** Cache of the workload states that this node publishes. An entry is reused until its workload changes. */
  #states = new WeakMap<
    Workload,
    {
      version: number;
      record: WorkloadRecord;
      proof: Workload["proof"];
      isAdopted: boolean;
      notice: string;
      state: WorkloadState;
    }
  >();

  /** The starts in progress, each with its image. The workload manager may not know these workloads yet. */
  readonly #starting = new Map<LocalStart, string>();
  #isChangeDue = false;
  #isClosed = false;
  #isBeingRemoved = false;
  #uncordoned = new AbortController();

  constructor(options: LocalNodeOptions) {
    this.#options = options;
  }

  get isCordoned(): boolean {
    return this.#isClosed || this.#options.durable.isCordoned;
  }

  /** Aborts when this node is next uncordoned. */
  get uncordoned(): AbortSignal {
    return this.#uncordoned.signal;
  }

  /** Whether this machine is shutting down. */
  get isClosed(): boolean {
    return this.#isClosed;
  }

  /** Cordons this node until its agent exits, because the machine is shutting down. */
  close(): void {
    this.#isClosed = true;
    this.changed();
  }

  /**
   * Asks the other members to move their volume copies, votes and backups off this node. The request lasts
   * while the node is cordoned, until the result is disposed.
   */
  announceRemoval(): Disposable {
    const set = (isBeingRemoved: boolean) => {
      this.#isBeingRemoved = isBeingRemoved;
      this.changed();
    };
    set(true);
    return { [Symbol.dispose]: () => set(false) };
  }

  /** Publishes this node's state after a change. Calls within the same task are coalesced. */
  changed(): void {
    if (this.#isChangeDue) return;
    this.#isChangeDue = true;
    queueMicrotask(() => {
      this.#isChangeDue = false;
      this.#options.driver.input((nowMs) => this.#options.core.localChanged(nowMs, this.state()));
    });
  }

  /** Like {@linkcode changed}, but resolves once the new version of this node's state exists. */
  publish(): Promise<void> {
    this.changed();
    // Microtasks run in order, so this one runs after the microtask that publishes.
    return new Promise((resolve) => queueMicrotask(resolve));
  }

  /**
   * Cordons this node, and stores `drain` if it is given. Both persist across restarts. Resolves only after
   * ingress has been handed over to another node.
   */
  async cordon(drain?: StoredDrain): Promise<void> {
    const { durable, entry } = this.#options;
    const wasCordoned = durable.isCordoned;
    if (!wasCordoned || drain !== undefined) await durable.cordon(drain);
    if (wasCordoned) return;
    this.#announceCordon();
    await entry.handOver();
  }

  /** Lets this node accept workloads again, and cancels its drain. */
  async uncordon(): Promise<void> {
    const { durable } = this.#options;
    if (!durable.isCordoned) return;
    await durable.uncordon();
    const uncordoned = this.#uncordoned;
    this.#uncordoned = new AbortController();
    uncordoned.abort(new RuntimeError("precondition", "the node was uncordoned meanwhile"));
    this.#announceCordon();
  }

  #announceCordon(): void {
    const { nodeName, durable, events } = this.#options;
    events.emit(nodeName, { case: "note", value: cordonNote(nodeName, durable.isCordoned) });
    this.changed();
  }

  /** Returns this node's offer to run a workload. Throws the reason if the node refuses. */
  async offer(given: VmSpawnRequest): Promise<VmSpawnResponse> {
    const request = fromUpstream(given);
    const { nodeName, manager } = this.#options;
    this.#checkOpen();
    await manager.dryRun(this.#addressed(request)).catch((error) => {
      // Count this node's refusal to run the replica as a failed start. This node may already have taken over
      // the replica's volumes, and only repeated failed starts make it hand them over to another node.
      if (request.replica && request.workloadId !== "") {
        manager.startFailures.add(request.workloadId, { request, error });
      }
      throw error;
    });
    return create(VmSpawnResponseSchema, { node: nodeName, offer: await this.#offer(request) });
  }

  /**
   * Starts a workload on this node. Idempotent: if an instance of the same or a later generation exists,
   * returns that instance. Throws the errors of a spawn, `precondition` for a permanently stopped workload,
   * and `conflict` if the node would exceed the limits `siblings` or `maxWorkloads`.
   */
  async start(given: VmSpawnRequest, options: LocalStart): Promise<VmSpawnResponse> {
    // Go nodes send upstream's fields, and nodes of 0.6.0 pass them on.
    const request = fromUpstream(given);
    this.#checkCounts(options);
    // Refuse to restart a workload here after a failed move or update (`isReturning`) while another move of
    // that workload to this node is in progress. That move may be about to hand the volumes back to its
    // source node.
    const isMoving = this.#starting.keys().some(({ id, dataFrom }) =>
      id === options.id && dataFrom !== undefined
    );
    if (isMoving && options.isReturning) throw movingHere(options.id);
    this.#starting.set(options, request.imageRef);
    try {
      return await this.#start(request, options);
    } finally {
      this.#starting.delete(options);
    }
  }

  #checkCounts({ id, siblings, maxWorkloads }: LocalStart): void {
    if (siblings === undefined && maxWorkloads === undefined) return;
    const here = this.#active();
    if (here.has(id)) return;
    if (siblings !== undefined && siblings.ids.filter((other) => here.has(other)).length > siblings.max) {
      throw cannot("take the workload", "conflict", "another replica has just started here");
    }
    if (here.size > (maxWorkloads ?? Infinity)) {
      throw cannot("take the workload", "conflict", MORE_WORKLOADS, { tag: "offer-outdated" });
    }
  }

  /** Returns the images of the workloads that run here or are being started, by workload id. */
  #active(): Map<string, string> {
    const images = new Map(Array.from(this.#starting, ([{ id }, image]) => [id, image]));
    for (const { id, phase, record, spec } of this.#options.manager.list()) {
      if (phase !== "stopping" && record.outcome === undefined) images.set(id, spec.image);
    }
    return images;
  }

  async #start(request: VmSpawnRequest, options: LocalStart): Promise<VmSpawnResponse> {
    const { manager, core } = this.#options;
    const { id, generation = 1, dataFrom, lostNodeId } = options;
    const present = manager.list().find((each) => each.id === id);
    if (present === undefined || present.record.generation < generation) {
      this.#checkOpen(options);
      if (core.isStopped(id)) {
        throw cannot(`start workload "${id}"`, "precondition", "it was stopped for good");
      }
    }
    if (present !== undefined) {
      if (present.record.takenFrom !== undefined && present.record.generation >= generation) {
        throw movingHere(id);
      }
      if (present.record.generation >= generation && present.phase !== "stopping") return this.#answer(id);
      // This node still has an old instance of the workload, which is being stopped or was replaced while
      // this node was down. Remove it before starting the new instance.
      await manager.stop(id, { replaced: "a newer instance starts here" });
    }
    const ending = manager.list().find(({ phase, spec }) =>
      phase === "stopping" && spec.name === request.name
    );
    if (ending !== undefined) await manager.stop(ending.id);
    const wanted = { ...this.#addressed(request), dryRun: false };
    await this.#options.portAccess.starting(request, { id, isNew: generation === 1 });
    await using lease = dataFrom === undefined
      ? undefined
      : await this.#options.receiver.receive(wanted, { ...options, generation, from: dataFrom });
    if (lostNodeId !== undefined) {
      await this.#pullBeforeTakeover(wanted, options);
      await this.#options.takeovers.failOver(request, options.signal);
    }
    // Check again that this node is not cordoned. A drain that finished while the volumes were being
    // transferred would have missed this workload.
    if (lease !== undefined || lostNodeId !== undefined) this.#checkOpen(options);
    const start = lease === undefined ? options : { ...options, ...startOf(lease, options) };
    await manager.spawn(wanted, start).catch((error) => {
      // During a move, the old node keeps the workload stopped under a lease, and losing that lease cancels
      // the start. Throw the lease's error in that case. The start's own error says only "canceled", which
      // the caller would mistake for a lost connection.
      if (error instanceof RuntimeError && error.code === "canceled") lease?.signal.throwIfAborted();
      if (lease === undefined) this.#startFailed(request, { ...options, error });
      throw error;
    });
    return { ...this.#answer(id), tookOver: lease !== undefined };
  }

  #startFailed(request: VmSpawnRequest, options: LocalStart & { error: unknown }): void {
    const { id, error, lostNodeId, generation = 1, createdAtMs, restarts } = options;
    const takeover = lostNodeId === undefined ? undefined : { lostNodeId, generation, createdAtMs, restarts };
    // Record the failed start only if the cluster will retry it, which it does for a replica or after a
    // failover. Otherwise the client that requested the start receives the error.
    if (request.replica ?? takeover) {
      this.#options.manager.startFailures.add(id, { request, error, takeover });
    }
  }

  /**
   * Pulls a workload's images before its volumes fail over to this node. A node that took the volumes and
   * then could not pull the image would keep the workload down, even after the failed node is back.
   */
  async #pullBeforeTakeover(
    request: VmSpawnRequest,
    { signal, onPull: onProgress }: LocalStart,
  ): Promise<void> {
    const { manager, images } = this.#options;
    const { imageRef, imageDigest } = request;
    if (requestedVolumes(request).length === 0) return;
    const signatures = await manager.requiredSignatures(withoutVolumes(request));
    await images.ensure(imageRef, { digest: imageDigest || undefined, signatures, signal, onProgress });
    for (const { imageRef, imageDigest } of mountedImages(request)) {
      await images.ensure(imageRef, { digest: imageDigest, signal, onProgress });
    }
  }

  /**
   * Checks that a replica on this node can safely be stopped to make way for its replacement, `request`.
   * Throws `precondition` if the node could then start neither the replacement nor the old replica. Checks
   * nothing if the replacement is meant for another node.
   *
   * Also fetches the image signatures that the start will need, so that the service is not down while a
   * registry is queried. Throws `unavailable` if that fails.
   */
  async checkReplacement(request: VmSpawnRequest, signal: AbortSignal): Promise<void> {
    const { manager, images, nodeId, nodeName } = this.#options;
    if (this.isCordoned || ![undefined, nodeId, nodeName].includes(namedNode(request))) return;
    // Check that this node has the new replica's runtime only if the replica has data here. A replica without
    // data can start on another node that has the runtime.
    await manager.checkNode(hasData(request) ? request.runtime : undefined).catch((cause) => {
      throw cannot(`replace the replica on node "${nodeName}"`, "precondition", reasonOf(cause), { cause });
    });
    const { imageRef, imageDigest } = request;
    try {
      const signatures = await manager.requiredSignatures(request);
      if (signatures) await images.ensure(imageRef, { digest: imageDigest || undefined, signatures, signal });
    } catch (cause) {
      throw cannot(`check image "${imageRef}" in advance`, "unavailable", reasonOf(cause), { cause });
    }
  }

  /** Republishes the workloads' states, because their URLs or the encryption of their labels have changed. */
  republish(): void {
    this.#states = new WeakMap();
    this.changed();
  }

  /** Returns the published state of this node. */
  state(): LocalState {
    const { manager, config, policyContext, beacon } = this.#options;
    const { capacity, usage } = manager;
    const settings = String(new URLSearchParams(this.#options.settingDigests));
    return {
      // Omit workloads that were evicted from this node and whose containers have exited, even if this node
      // cannot remove the containers. An update of the application would otherwise wait for them.
      workloads: manager.list().filter(({ phase, givenUp }) => phase !== "stopping" || !givenUp?.hasEnded)
        .map((workload) => this.#state(workload)),
      capacity: {
        $typeName: "cluster.services.api.Capacity",
        milliCpus: capacity.milliCpus,
        memoryBytes: BigInt(capacity.memoryBytes),
        usedMilliCpus: usage.milliCpus,
        usedMemoryBytes: BigInt(usage.memoryBytes),
      },
      cordoned: this.isCordoned,
      tags: {
        ...config.tags,
        ...this.#options.entry.tags,
        ...this.#options.stateTags(),
        [TAG.featureLevel]: String(FEATURE_LEVEL),
        ...(settings !== "" && { [TAG.settings]: settings }),
        ...(this.#isBeingRemoved && this.isCordoned && { [TAG.removing]: "1" }),
      },
      policy: policyContext(),
      beacon: beacon.metadata(),
      observations: beacon.observations(),
    };
  }

  #state(workload: Workload): WorkloadState {
    const { version, record, proof } = workload;
    const cached = this.#states.get(workload);
    const replica = this.#options.apps.adopted({ id: workload.id, name: workload.spec.name });
    const isAdopted = replica !== undefined;
    const notice = this.#options.manager.restoreNotice(workload);
    const mirrored = this.#options.manager.isMirrored(workload);
    const pendingMove = this.pendingMoves.of(workload.id);
    const isCurrent = cached?.version === version && cached.record === record && cached.proof === proof &&
      cached.isAdopted === isAdopted && cached.notice === notice && cached.state.mirrored === mirrored &&
      cached.state.pendingMove === pendingMove;
    if (isCurrent) return cached.state;
    const plain = workloadState(workload, this.#options.manager.url(workload), notice);
    const state = this.#options.labels.seal(plain, record.request);
    state.mirrored = mirrored;
    state.pendingMove = pendingMove;
    // If a standalone workload was converted to an application, publish it as a replica of that application.
    // Clear the workload's name, because the name now belongs to the application's service.
    if (isAdopted) Object.assign(state.sourceRequest!, { replica, name: "" });
    this.#states.set(workload, { version, record, proof, isAdopted, notice, state });
    return state;
  }

  #answer(id: string): VmSpawnResponse {
    const { manager, nodeName } = this.#options;
    const workload = manager.get(id);
    return create(VmSpawnResponseSchema, {
      id,
      url: manager.url(workload),
      node: nodeName,
      expiresAtMs: workload.record.request.expiresAtMs,
      warnings: manager.copyWarnings(workload),
      hasHealthCheck: workload.health !== undefined && workload.health.status !== "healthy",
    });
  }

  #checkOpen({ isReturning }: Pick<LocalStart, "isReturning"> = {}): void {
    if (this.isCordoned && !isReturning) {
      throw cannot("take the workload", "precondition", "the node is cordoned");
    }
  }

  /** Replaces this node's id in a request by the node's name, because the workload manager expects a name. */
  #addressed(request: VmSpawnRequest): VmSpawnRequest {
    const { nodeId, nodeName } = this.#options;
    return request.node === nodeId ? { ...request, node: nodeName } : request;
  }

  async #offer({ imageRef, imageDigest }: VmSpawnRequest): Promise<Offer> {
    const { nodeId, manager, images } = this.#options;
    const present = await images.names().catch(() => []); // Ignore a failure to list the images. This node can still offer to run the workload; it then just reports that it lacks the image.
    const capacity = manager.room();
    const active = [...this.#active().values()];
    return create(OfferSchema, {
      nodeId,
      freeMilliCpus: capacity.milliCpus,
      freeMemoryBytes: BigInt(capacity.memoryBytes),
      unclaimedMemoryBytes: BigInt(capacity.unclaimedBytes),
      workloads: active.length,
      imagePresent: present.some(({ name, digest }) => {
        if (imageDigest === "") return isSameImage(name, imageRef);
        return digest === imageDigest && isInRepository(name, repositoryOf(parseReference(imageRef)));
      }),
      sameImage: active.filter((image) => image === imageRef).length,
    });
  }
}

function movingHere(id: string): RuntimeError {
  return cannot(`start workload "${id}"`, "precondition", "it is moving to this node already");
}

function startOf(
  { generation, signal, volumes }: SourceLease,
  { dataFrom, companions = [], isSetMember }: LocalStart,
) {
  return {
    generation,
    signal,
    takenFrom: dataFrom,
    groupVolumes: volumes,
    needsOthers: companions.length > 0 || isSetMember,
  };
}

/**
 * Reports whether a stored image is the requested one. Names of stored images are fully qualified: `docker.io/library/nginx:1`
 * matches `nginx:1`.
 */
function isSameImage(stored: string, asked: string): boolean {
  const tagged = /[:@][^/]*$/.test(asked) ? asked : `${asked}:latest`;
  return stored === tagged || stored.endsWith(`/${tagged}`);
}
