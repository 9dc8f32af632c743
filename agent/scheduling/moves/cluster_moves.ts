import type {
  Replica,
  VmSpawnRequest,
  WorkloadState,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { VolumeService } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { cannot, RuntimeError, type RuntimeErrorCode } from "../../../runtime/lib/errors.ts";
import type { NodeIdentity } from "../../trust/beacon/identity.ts";
import { signCommand } from "../../trust/beacon/signed_command.ts";
import type { ClusterView } from "../../cluster/state/cluster_view.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded, isServing } from "../../cluster/core/instances.ts";
import { conditionRefusal, startsNothing } from "../../cluster/core/liveness/conditions.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import type { StateFetcher } from "../../cluster/state/state_fetcher.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import { type OnBehalf, onBehalfOf } from "../../rpc/principal.ts";
import type { Evictions } from "../placement/eviction.ts";
import type { Companion, LocalNode } from "../placement/local_node.ts";
import { callWithGrace, NodeWatch } from "../placement/node_watch.ts";
import type { Lock, LockConflict, Locks } from "../../cluster/state/locks.ts";
import type { Placer } from "../placement/placer.ts";
import { dataPaths, howToLeave, pinnedDirectories } from "../../spec/directories.ts";
import { MAX_GRACE_MS } from "../../spec/limits.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { replicaName } from "../../spec/replica_name.ts";
import { groupKey, type ServiceDependencies, type ServiceGroups } from "../../spec/service_groups.ts";
import { PAUSED_STAY } from "../../spec/state_reasons.ts";
import { staysUntilExpiry, stayText } from "../../spec/ttl.ts";
import type { Takeovers } from "../../storage/mirrors/takeovers.ts";
import type { PeerServiceOptions } from "../placement/peer_service.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import { awaitsSuccessor } from "../../workloads/transfer/hold.ts";
import { HOW_TO_UNTIE, tieText } from "../../spec/home/home_text.ts";

/** Maximum wait for the first successful health check of a moved workload, in milliseconds. */
const MAX_HEALTH_WAIT_MS = 600_000;
/** How often the published health of a moved workload is polled, in milliseconds. */
const HEALTH_POLL_MS = 100;
/**
 * Number of attempts to move a workload back to its old node, and the delay between them in milliseconds. An
 * attempt fails if the workload is restarting at that moment.
 */
const [RETURNS, RETURN_AGAIN_MS] = [3, 500];
/**
 * Number of unanswered state requests after which the target node of a move counts as failed rather than
 * slow.
 */
const STATE_CALLS = 5;
/**
 * Number of restarts after which a workload counts as unhealthy, if it has moved together with others that
 * share its volumes.
 */
const MAX_GROUP_RESTARTS = 3;
/**
 * Timeout of a call that stops a workload's instance on another node, in milliseconds. It is longer than any
 * grace period.
 */
const EVICT_MS = MAX_GRACE_MS + 60_000;

export interface ClusterMovesOptions {
  nodeId: string;
  manager: WorkloadManager;
  currentRequest: PeerServiceOptions["currentRequest"];
  core: ClusterCore;
  view: ClusterView;
  placer: Placer;
  network: Pick<PeerNetwork, "peer" | "client">;
  locks: Locks;
  apps: ServiceGroups & ServiceDependencies;
  local: Pick<LocalNode, "cordon" | "uncordon">;
  states: Pick<StateFetcher, "catchUp" | "refresh">;
  evictions: Pick<Evictions, "awaitRoutes" | "evict">;
  takeovers: Pick<Takeovers, "heldElsewhere">;
  identity: NodeIdentity;
}

/** A workload that is being moved, with the properties that its new instance needs. */
export interface Movable {
  id: string;
  nodeId: string;
  nodeName: string;
  generation: number;
  createdAtMs: number;
  restarts: number;
  /** Identifies the group of workloads that move together. See `groupKey`. */
  groupKey: string;
  /** The workload's application, service and slot. Absent for a standalone workload. */
  replica?: Replica;
  /** The services of its application on which the workload depends, directly or indirectly. */
  dependencies?: readonly string[];
  /** Set if the workload stays on its node until its time to live has passed. Says until when. */
  stay?: string;
}

/** A workload of a group that is being moved. */
export interface Member extends Movable {
  /** The workload's name, for messages. */
  name: string;
  /** Ids of the other workloads in the same move that must be healthy before this workload starts. */
  awaitedIds: readonly string[];
}

/** One of the workloads that move to another node together, with its complete spawn request. */
export interface Moved extends Member {
  request: VmSpawnRequest;
}

/** A node to which a workload may move. If the node accepts no workloads, `refusal` gives the reason. */
export interface TargetNode {
  id: string;
  name: string;
  refusal?: string;
}

/** The node on which a move has started a new instance. */
export interface Target {
  id: string;
  name: string;
  /**
   * Whether the node has taken over the workload, including any volumes. If so, the old instance has stopped
   * permanently.
   */
  tookOver: boolean;
}

export interface MoveOptions extends OnBehalf {
  signal: AbortSignal;
  /**
   * How long a workload without a health check must run on the new node, in milliseconds. Defaults to
   * `MIN_UPTIME_MS`.
   */
  minUptimeMs?: number;
  /**
   * Called if the move is canceled before the new instance is healthy. Returns whether to keep that instance.
   * By default it is stopped.
   */
  keepsNewInstance?: () => boolean;
  /** Whether a member of a stateful set may move only while the other members are healthy. */
  needsHealthySet?: boolean;
}

/** Options for watching a moved workload's new instance, which runs on the node `nodeId`. */
export interface WatchOptions {
  nodeId: string;
  minUptimeMs: number;
  signal: AbortSignal;
}

export interface PlaceMoved extends MoveOptions {
  workload: Movable;
  /**
   * The other workloads in the moved workload's group. The target node must have capacity for them, and
   * receives their volumes too.
   */
  companions?: readonly Moved[];
  /**
   * Whether the workload belongs to a stateful set. If so, the target node takes it over without waiting for
   * it to be healthy.
   */
  isSetMember?: boolean;
  /** Id of the node to which the workload must move; undefined if any node is allowed. */
  to: string | undefined;
  onTry: (nodeName: string) => void;
}

type PutBack = MoveOptions & Pick<PlaceMoved, "workload" | "companions" | "isSetMember">;

/**
 * The cluster operations that moves are built from: finding and placing workloads, and calling the nodes
 * involved.
 */
export class ClusterMoves {
  readonly #options: ClusterMovesOptions;

  constructor(options: ClusterMovesOptions) {
    this.#options = options;
  }

  /**
   * Locks a group of workloads that move together, to prevent concurrent moves. `holder` describes this move,
   * and is shown to other callers who fail to get the lock.
   */
  lock(groupKey: string, holder: string): Promise<Lock | LockConflict> {
    return this.#options.locks.take(`workload/${groupKey}`, holder);
  }

  /** Reports whether a workload was stopped permanently. */
  isStopped(id: string): boolean {
    return this.#options.core.isStopped(id);
  }

  /** Returns a workload by id or name. Throws if it does not exist or cannot be moved. */
  find(idOrName: string): Movable {
    const instance = this.#options.view.find(idOrName);
    const reason = blockerOf(instance);
    if (reason !== undefined) throw refusal(instance.workload.id, "precondition", reason);
    return this.#movable(instance);
  }

  /**
   * Returns the members of a workload's group that are on the workload's node, dependencies first. Returns an
   * empty list if it has no group. Throws if a member cannot be moved.
   */
  members({ id, nodeId }: Movable, { replica }: VmSpawnRequest): Member[] {
    if (replica === undefined) return [];
    const { apps, core } = this.#options;
    const here = core.list().filter(({ workload, ...instance }) =>
      instance.nodeId === nodeId && !hasEnded(workload) && workload.status !== "stopping" &&
      workload.sourceRequest?.replica?.application === replica.application
    );
    const replicasOf = (service: string) =>
      here.filter(({ workload }) => workload.sourceRequest!.replica!.service === service);
    const group = apps.groupOf(replica);
    return group.services.flatMap(({ name: service, dependsOn }) => {
      const awaitedIds = dependsOn.filter(({ condition }) => condition === "healthy")
        .flatMap(({ service }) => replicasOf(service)).map(({ workload }) => workload.id);
      return replicasOf(service).map((instance) => {
        const name = replicaName(instance.workload.sourceRequest!.replica!);
        const reason = blockerOf(instance);
        if (reason !== undefined) {
          throw refusal(
            id,
            "precondition",
            `${name} shares its ${group.volumes.length > 0 ? "volumes" : "network"}, and ${reason}`,
          );
        }
        return { ...this.#movable(instance), name, awaitedIds };
      });
    });
  }

  #movable({ nodeId, nodeName, isLive, workload }: ListedInstance): Movable {
    const { id, generation, createdAtMs, restarts, sourceRequest, status } = workload;
    if (!isLive) throw refusal(id, "unavailable", `its node "${nodeName}" is unreachable`);
    if (hasEnded(workload)) throw refusal(id, "precondition", `it has ${workload.status}`);
    return {
      id,
      nodeId,
      nodeName,
      generation: Number(generation),
      createdAtMs: Number(createdAtMs),
      restarts,
      groupKey: groupKey(id, sourceRequest?.replica, this.#options.apps),
      replica: sourceRequest?.replica,
      dependencies: sourceRequest?.replica &&
        this.#options.apps.dependenciesOf(sourceRequest.replica).map(({ service }) => service),
      stay: staysUntilExpiry(sourceRequest) && status !== "paused" ? stayText(sourceRequest!) : undefined,
    };
  }

  /** Returns a node by name or id. Throws `not-found` if the node is unknown. */
  node(node: string): TargetNode {
    const { id, name, life, kind } = this.#options.view.node(node);
    if (life !== "live") return { id, name, refusal: "is unreachable" };
    return kind === "hypercore" ? { id, name } : {
      id,
      name,
      refusal: "runs the upstream Go version of Hypercore or plain Serf, and cannot take part in a move",
    };
  }

  /**
   * Returns the generation number of a workload on the given node. Returns undefined if the workload has
   * ended there or is being stopped.
   */
  generation({ id, nodeId }: Pick<Movable, "id" | "nodeId">): number | undefined {
    const workload = this.#instance(id, nodeId)?.workload;
    return workload === undefined || workload.status === "stopping" ? undefined : Number(workload.generation);
  }

  /** Returns the active workloads on a live node, including those that still serve there during a move. */
  on(nodeId: string): Movable[] {
    const instances = this.#options.core.list()
      .map((best) => best.predecessor?.nodeId === nodeId ? best.predecessor : best)
      .filter((instance) => instance.nodeId === nodeId && instance.isLive);
    return instances.filter(({ workload }) => !hasEnded(workload)).map((instance) => this.#movable(instance));
  }

  /**
   * Returns the group keys of the dependencies with volumes that workloads have on other nodes, and for each
   * whether its node is cordoned, and so may move it at any moment.
   */
  remoteDependencies(group: readonly Movable[]): Map<string, { isCordoned: boolean }> {
    const { core, apps } = this.#options;
    const [{ nodeId, replica }] = group;
    const services = new Set(group.flatMap(({ dependencies = [] }) => dependencies));
    if (services.size === 0) return new Map();
    const cordoned = new Set(core.nodes().filter(({ header }) => header?.cordoned).map(({ id }) => id));
    return new Map(
      core.replicas(replica!.application).flatMap((
        { workload: { id, sourceRequest: request }, ...instance },
      ) =>
        instance.isLive && instance.nodeId !== nodeId && services.has(request!.replica!.service) &&
          requestedVolumes(request!).length > 0
          ? [[groupKey(id, request!.replica, apps), { isCordoned: cordoned.has(instance.nodeId) }] as const]
          : []
      ),
    );
  }

  /** Returns the volumes whose data a node stores, each with the id of a workload that uses it, if any. */
  async volumesOn(nodeId: string, signal: AbortSignal): Promise<{ name: string; usedBy?: string }[]> {
    const { nodeId: selfId, manager, network } = this.#options;
    if (nodeId === selfId) return (await manager.volumes()).filter(({ path, mirror }) => path ?? mirror);
    const { volumes } = await network.client(VolumeService, nodeId).list({}, { signal });
    return volumes.filter(({ path, copies }) => path !== "" || copies.length > 0);
  }

  /**
   * Returns the complete spawn request of a workload, including secrets. Throws `precondition` for a workload
   * of this node that an interrupted move has separated from its volumes; see stranded_workloads.ts.
   */
  async request({ id, nodeId }: Movable, { signal, by }: MoveOptions): Promise<VmSpawnRequest> {
    const { nodeId: selfId, manager, network, takeovers } = this.#options;
    if (nodeId === selfId) {
      const workload = manager.get(id);
      const request = await this.#options.currentRequest(workload);
      if (!awaitsSuccessor(workload) || takeovers.heldElsewhere(request).length === 0) return request;
      throw refusal(id, "precondition", "an interrupted move must first be finished or undone");
    }
    const { request } = await network.peer(nodeId).fetchRequest({ id }, { signal, headers: onBehalfOf(by) });
    if (request === undefined) {
      throw refusal(id, "not-found", "its configuration is unknown");
    }
    return request;
  }

  /**
   * Transfers the volumes of a workload to another node, and starts a new instance there. `onTry` receives the name of each node that
   * is tried.
   */
  async place(
    request: VmSpawnRequest,
    { workload, companions, isSetMember, to, onTry, minUptimeMs, signal, by }: PlaceMoved,
  ): Promise<Target> {
    const { placer, view } = this.#options;
    const { id, generation, createdAtMs, restarts, nodeId } = workload;
    const involved = new Set([nodeId]);
    // Clear the request's `node` field, which could otherwise bind the workload to the node that it is
    // leaving.
    const { nodeId: placedOn, response } = await placer.place(
      { ...request, node: "" },
      {
        id,
        generation: generation + 1,
        createdAtMs,
        restarts,
        exclude: new Set([nodeId]),
        to,
        dataFrom: nodeId,
        isMove: true,
        isSetMember,
        companions: groupMembersOf(companions),
        groupMemberRequests: companions?.map(({ request }) => request),
        minUptimeMs,
        onTry(tried) {
          involved.add(tried);
          onTry(view.nodeName(tried));
        },
        signal,
        by,
      },
    ).catch(async (error) => {
      // The move has failed. Fetch the latest states of the nodes involved, because gossip may not have
      // reported yet that the new instance is gone, or that the workload was stopped.
      if (!signal.aborted) await Promise.all(involved.values().map((each) => this.#catchUp(each)));
      const needsSource = involved.size > 1 && requestedVolumes(request).length > 0;
      throw needsSource && !signal.aborted ? this.#blameSource(workload, error) : error;
    });
    await this.#catchUp(placedOn);
    return { id: placedOn, name: response.node, tookOver: response.tookOver };
  }

  /**
   * Chooses the error to report for a failed move. If the node that the workload is leaving has a fault that
   * keeps it from handing over volumes, returns an error that says so. Otherwise returns `cause`, the error
   * from the destination node.
   */
  #blameSource({ id, nodeId, nodeName }: Movable, cause: unknown): unknown {
    const conditions = this.#options.core.reads.conditions(nodeId);
    if (!startsNothing(conditions)) return cause;
    const reason = `node "${nodeName}" cannot hand it over, because ${conditionRefusal(conditions)}; ` +
      "or turn that machine off, if its volumes have mirrors in sync";
    return refusal(id, "precondition", reason, { cause });
  }

  /**
   * Moves a workload with its volumes back to the node `workload.nodeId`, even if that node is cordoned. Also
   * stops the workloads that must move together with it and that run on the node it is leaving.
   */
  async putBack(
    request: VmSpawnRequest,
    { workload: { id, nodeId: to }, companions, isSetMember, signal, by }: PutBack,
  ): Promise<void> {
    for (let attempt = 1;; attempt++) {
      const { nodeId: dataFrom, generation, createdAtMs, restarts } = this.find(id);
      // A failover may have brought the workload back already.
      if (dataFrom === to) return;
      const start = { id, to, dataFrom, generation: generation + 1, createdAtMs, restarts, signal, by };
      // Find which of the workloads that move together with this one are currently on the source node. Check
      // at each attempt, because their application's controller can start them on that node at any time.
      const there = companions?.filter(({ id }) => this.on(dataFrom).some((each) => each.id === id));
      try {
        await this.#options.placer.putBack(request, {
          ...start,
          isMove: true,
          isSetMember,
          companions: groupMembersOf(there),
        });
        return await this.#catchUp(to);
      } catch (error) {
        const isRefused = error instanceof RuntimeError && error.code === "precondition";
        if (!isRefused || attempt === RETURNS) throw error;
        await sleep(RETURN_AGAIN_MS, signal);
      }
    }
  }

  /**
   * Starts a workload on the node to which the volumes that it shares with other workloads have moved, unless
   * it already runs there.
   */
  async follow(
    { id, request, generation, createdAtMs, restarts }: Moved,
    { nodeId: to, signal, by }: MoveOptions & { nodeId: string },
  ): Promise<void> {
    // Do nothing if the workload was stopped, or already exists on the target node. After a long wait, the
    // application's controller may have started it there.
    if (this.isStopped(id) || this.generation({ id, nodeId: to }) !== undefined) return;
    const known = this.#instances(id).map(({ workload }) => Number(workload.generation));
    const start = {
      id,
      to,
      generation: Math.max(generation, ...known) + 1,
      createdAtMs,
      restarts,
      signal,
      by,
    };
    await this.#options.placer.putBack(request, { ...start, isMove: true });
    await this.#catchUp(to);
  }

  /**
   * Waits until the new instances of a group's workloads are healthy or, without a health check, have run for
   * `minUptimeMs`. Returns the reason if one fails to. A few restarts are tolerated, because a workload may
   * start before another one that it needs. Throws `unavailable` if their node fails.
   */
  async groupHealthFailure(
    members: readonly Member[],
    { nodeId, minUptimeMs, signal }: WatchOptions,
  ): Promise<string | undefined> {
    const endMs = performance.now() + minUptimeMs + MAX_HEALTH_WAIT_MS;
    /** When each run of a workload was first seen, by workload id and generation. */
    const seenMs = new Map<string, number>();
    const firstRestarts = new Map<string, number>();
    const watch = new NodeWatch(this.#options.core, nodeId);
    for (;;) {
      await this.#awaitReachable(watch, { workloads: members, nodeId, signal });
      let pending: string | undefined;
      for (const { id, name } of members.filter(({ id }) => !this.isStopped(id))) {
        const workload = this.#instance(id, nodeId)?.workload;
        if (workload === undefined && firstRestarts.has(id)) return `${name}: it was stopped`;
        if (workload === undefined) {
          pending = name;
          continue;
        }
        if (workload.health === "unhealthy" && !isServing(workload)) {
          return `${name}: ${workload.healthReason}`;
        }
        const isCrashing =
          workload.restarts - firstRestarts.getOrInsert(id, workload.restarts) >= MAX_GROUP_RESTARTS;
        if (workload.status === "failed" || isCrashing) return `${name}: ${endOf(workload)}`;
        const run = `${id}/${workload.generation}`;
        if (isServing(workload) && !seenMs.has(run)) seenMs.set(run, performance.now());
        const isUp = isServing(workload) &&
          (workload.health !== "" || performance.now() - seenMs.get(run)! >= minUptimeMs);
        if (!isUp && workload.status !== "completed") pending = name;
      }
      if (pending === undefined) return undefined;
      if (performance.now() > endMs) return `${pending}: no health check has passed in time`;
      await sleep(HEALTH_POLL_MS, signal);
    }
  }

  /**
   * Waits until traffic is routed to the moved workloads on the node `nodeId`. See {@linkcode
   * Evictions.awaitRoutes}.
   */
  awaitRoutes(nodeId: string, signal: AbortSignal): Promise<void> {
    return this.#options.evictions.awaitRoutes(nodeId, signal);
  }

  /**
   * Returns whether a workload is serving on the node `to` and its old instance has stopped. Fetches the
   * states of both nodes.
   */
  async hasMoved(workload: Movable, to: string): Promise<boolean> {
    const { nodeId: selfId, states } = this.#options;
    const [answers] = await Promise.all([
      to === selfId || states.refresh(to),
      this.#catchUp(workload.nodeId),
    ]);
    const successor = this.#instance(workload.id, to)?.workload;
    return answers && successor !== undefined && isServing(successor) &&
      this.generation(workload) === undefined;
  }

  /** Returns whether a node responds and has an instance of one of these workloads. */
  async hasAny(nodeId: string, workloads: readonly Movable[]): Promise<boolean> {
    let answers = nodeId === this.#options.nodeId;
    for (let call = 0; !answers && call < STATE_CALLS; call++) {
      answers = await this.#options.states.refresh(nodeId);
    }
    return answers && workloads.some(({ id }) => this.generation({ id, nodeId }) !== undefined);
  }

  /**
   * Waits until a new instance is ready to receive requests. Returns the reason if it becomes unhealthy or
   * exits first, otherwise undefined.
   */
  async healthFailure(
    id: string,
    { nodeId, minUptimeMs, signal }: WatchOptions,
  ): Promise<string | undefined> {
    const endMs = performance.now() + minUptimeMs + MAX_HEALTH_WAIT_MS;
    const watch = new NodeWatch(this.#options.core, nodeId);
    let wasSeen = false;
    while (performance.now() < endMs) {
      if (watch.check() === "lost") return "the node is unreachable";
      const instance = this.#instance(id, nodeId);
      if (instance?.isLive) {
        const { workload } = instance;
        if (workload.health === "unhealthy" && !isServing(workload)) return workload.healthReason;
        // Count a job that has completed as a success. It can complete before its first health check.
        if (isServing(workload) || workload.status === "completed") return undefined;
        if (workload.status !== "starting" && workload.status !== "running") return endOf(workload);
        wasSeen = true;
      } else if ((wasSeen && instance === undefined) || this.isStopped(id)) return "it was stopped";
      await sleep(HEALTH_POLL_MS, signal);
    }
    return "no health check has passed in time";
  }

  /**
   * Watches a new instance without a health check for `minUptimeMs`. Returns the reason if its process exits
   * during that time, otherwise undefined. Throws `unavailable` if the instance's node fails.
   */
  async crash(
    { id, restarts }: Movable,
    { nodeId, minUptimeMs, signal }: WatchOptions,
  ): Promise<string | undefined> {
    const endMs = performance.now() + minUptimeMs;
    const watch = new NodeWatch(this.#options.core, nodeId);
    while (performance.now() < endMs) {
      await this.#awaitReachable(watch, { workloads: [{ id }], nodeId, signal });
      if (this.isStopped(id)) return "it was stopped";
      const workload = this.#instance(id, nodeId)?.workload;
      if (workload !== undefined) {
        // Stop watching the moved workload for an early crash if it has completed, or if it has a health
        // check. That check has already passed on the new node, before the volumes were handed over.
        if (workload.health !== "" || workload.status === "completed") return undefined;
        const hasExited = workload.status === "backing-off" || workload.status === "failed";
        if (hasExited || workload.restarts > restarts) return endOf(workload);
      }
      await sleep(Math.min(HEALTH_POLL_MS, minUptimeMs), signal);
    }
  }

  /**
   * Waits while the node that has taken over these workloads is unreachable. Throws `unavailable` if the node
   * stays unreachable, or if one of the workloads has failed over to another node. The move must then leave
   * the workloads to the failover.
   */
  async #awaitReachable(
    watch: NodeWatch,
    { workloads, nodeId, signal }: {
      workloads: readonly { id: string }[];
      nodeId: string;
      signal: AbortSignal;
    },
  ): Promise<void> {
    for (;;) {
      const state = watch.check();
      const hasFailedOver = watch.wasUnreachable && workloads.some(({ id }) => this.#isReplaced(id, nodeId));
      if (state === "lost" || hasFailedOver) {
        const name = this.#options.view.nodeName(nodeId);
        const hint = `"hypercore list" shows where the workloads are running now`;
        throw cannot(`finish the move to node "${name}"`, "unavailable", `it became unreachable; ${hint}`);
      }
      if (state === "reachable") return;
      await sleep(HEALTH_POLL_MS, signal);
    }
  }

  /** Returns whether another node has a newer instance of a workload than the node `nodeId`. */
  #isReplaced(id: string, nodeId: string): boolean {
    const generation = this.#instance(id, nodeId)?.workload.generation ?? 0n;
    return this.#instances(id).some(({ workload }) => workload.generation > generation);
  }

  #instance(id: string, nodeId: string): ListedInstance | undefined {
    return this.#instances(id).find((instance) => instance.nodeId === nodeId);
  }

  #instances(id: string): readonly ListedInstance[] {
    const found = this.#options.core.find(id);
    return found.kind === "found" ? found.instances : [];
  }

  async #catchUp(nodeId: string): Promise<void> {
    if (nodeId !== this.#options.nodeId) await this.#options.states.catchUp(nodeId);
  }

  /**
   * Stops a workload's instance on one node, by calling {@linkcode Evictions.evict} there. Returns whether
   * the workload as a whole has meanwhile been stopped for good.
   */
  async evict(
    { id, nodeId }: Pick<Movable, "id" | "nodeId">,
    { generation, remainingNodeId = "", reason = "", signal, by }: MoveOptions & {
      generation: number;
      remainingNodeId?: string;
      /** Why another instance has replaced this one. If it is given, the instance's files are kept for a day. */
      reason?: string;
    },
  ): Promise<boolean> {
    const { nodeId: selfId, core, view, network, identity } = this.#options;
    const request = { id, generation: BigInt(generation), remainingNodeId, reason };
    if (nodeId !== selfId) {
      const command = { call: "PeerService/Evict", id, generation, to: nodeId } as const;
      const signed = { ...onBehalfOf(by), ...signCommand(identity, command, Date.now()) };
      const { stopped } = await callWithGrace(
        ({ signal, headers }) =>
          network.peer(nodeId).evict(request, {
            signal,
            timeoutMs: EVICT_MS,
            headers: { ...headers, ...signed },
          }),
        { core, node: { id: nodeId, name: view.nodeName(nodeId) }, signal },
      );
      return stopped || core.isStopped(id);
    }
    await this.#options.evictions.evict({ ...request, replaced: reason || undefined });
    return core.isStopped(id);
  }

  async cordon(node: string, cordoned: boolean, { by }: OnBehalf): Promise<void> {
    const { nodeId: selfId, view, local, network, states } = this.#options;
    const nodeId = view.nodeId(node);
    if (nodeId === selfId) await (cordoned ? local.cordon() : local.uncordon());
    else {
      await network.peer(nodeId).cordon({ cordoned }, { headers: onBehalfOf(by) });
      // Fetch the node's latest state, because a drain that follows must know about the workloads that have
      // just started on that node.
      await states.catchUp(nodeId);
    }
  }
}

/** Returns why a workload cannot leave its node; undefined if it can. */
export function blockerOf(
  { nodeName, workload: { sourceRequest, status } }: ListedInstance,
): string | undefined {
  if (status === "paused") return PAUSED_STAY;
  if (staysUntilExpiry(sourceRequest)) return stayText(sourceRequest!);
  if (status === "stopped") return `it is stopped; "hypercore start" it first`;
  if (sourceRequest?.job !== undefined) return "it is a job, which would run twice";
  if (sourceRequest?.replica?.isGlobal) return "its service is global, and has a replica on each node";
  if (sourceRequest?.homeTie) return `${tieText(sourceRequest.homeTie)}; ${HOW_TO_UNTIE}`;
  const written = sourceRequest?.replica ? dataPaths(sourceRequest) : [];
  if (written.length > 0) {
    return `its data in ${written.join(", ")} is unprotected, and only on node "${nodeName}"; ` +
      `it can move after "hypercore up --copies 2" or "--backup every=1h", as root in the project's directory there`;
  }
  const [directory] = sourceRequest ? pinnedDirectories(sourceRequest) : [];
  return directory &&
    `its data is in the directory "${directory}" of node "${nodeName}"; ${howToLeave(sourceRequest!)}`;
}

function groupMembersOf(groupMembers: readonly Moved[] = []): Companion[] {
  return groupMembers.map(({ id, request: { imageRef, imageDigest } }) => ({ id, imageRef, imageDigest }));
}

/** Returns why an instance's process has exited. */
function endOf({ reason, exitReason, exitCode, status }: WorkloadState): string {
  return reason || exitReason ||
    (exitCode === undefined ? `it is ${status}` : `it stopped with exit code ${exitCode}`);
}

/** Creates an error that says why the workload `id` cannot be moved. */
export function refusal(
  id: string,
  code: RuntimeErrorCode,
  reason: string,
  options?: ErrorOptions,
): RuntimeError {
  return cannot(moveAction(id), code, reason, options);
}

/** Returns the action of a {@linkcode refusal}. */
export function moveAction(id: string): string {
  return `move workload "${id}"`;
}
