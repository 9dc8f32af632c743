import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import { hasData } from "../../spec/directories.ts";
import { areNumbered, otherMembers, statefulSets } from "../../storage/volumes/stateful_sets.ts";
import { replicaLimitRefusal } from "./core/replica_limits.ts";
import { SharedOffers } from "./shared_offers.ts";

/**
 * A limit sent with a replica's start. The node rejects the start with `conflict` if it has more siblings
 * (replicas of the same service or stateful set) than the placer counted there. This spreads replicas that
 * different nodes place at the same time, for example after a failure.
 */
export interface SiblingLimit {
  /** Ids of the other replicas of the service or stateful set, without those that an update replaces. */
  ids: string[];
  max: number;
}

export interface SpreadingOptions {
  core: Pick<ClusterCore, "replicas">;
  apps: {
    /** Lists the revisions of an application, newest first. */
    revisions: { list(name: string): readonly { value: { services: readonly ServiceRelease[] } }[] };
  };
}

/**
 * The placement of one replica relative to its siblings, the other replicas of its service or stateful set.
 * Dispose of it when the placement has finished.
 */
export interface Spread extends Disposable {
  /**
   * Resolves once the sibling replicas whose placements began earlier on this node have chosen their nodes.
   * Choosing in order spreads the lowest-numbered replicas over different nodes, which matters because they
   * are the ones that remain when the service is scaled down.
   */
  readonly turn: Promise<void>;
  /**
   * The nodes' answers on whether they can run this replica. They are shared with identical replicas of the
   * service that are being placed at the same time, unless the replicas have data.
   */
  readonly shared: SharedOffers;
  /**
   * Whether another replica of the service is already collecting the nodes' offers to run it. This replica
   * reuses those offers, and should not ask for its own before its {@linkcode turn}.
   */
  readonly isFollower: boolean;
  /**
   * Returns how many other replicas of the service are being placed together with this one, and have not been
   * assigned a node yet.
   */
  waiting(): number;
  /**
   * Returns the number of the service's other replicas that are running or starting on each node, by node id.
   * Other members of the replica's stateful set add a fraction below 1, so they only break ties.
   */
  counts(): ReadonlyMap<string, number>;
  /** Returns why a node may get no further replica of the service; undefined if it may. */
  refusal(nodeId: string): string | undefined;
  /**
   * Records that the replica is being started on a node. Returns how many other replicas of the service that
   * node may have. This limit is sent to the node with the start request.
   */
  choose(nodeId: string): SiblingLimit;
  /**
   * Records that a node has rejected the replica, saying that it already runs more of the service's replicas
   * than `limit` allows. Returns false if that cannot be true, because the node cannot have so many replicas.
   */
  exceeded(nodeId: string, limit: SiblingLimit): boolean;
}

/** A replica that this node is currently placing on a node of the cluster. */
interface Placing {
  nodeId?: string;
  /** Resolves once the placement has chosen a node or has failed. */
  chosen: Promise<void>;
  /**
   * Identifies interchangeable replicas. If a node offers to run one replica, the offer also holds for other
   * replicas with the same `kind`. Undefined for a replica with data.
   */
  kind: string | undefined;
  shared: SharedOffers;
}

/** Tracks the replicas that this node is placing, so that concurrent placements of a service choose different nodes. */
export class Spreading {
  readonly #options: SpreadingOptions;
  /** Placements in progress, by workload id. */
  readonly #placing = new Map<string, Placing>();

  constructor(options: SpreadingOptions) {
    this.#options = options;
  }

  /**
   * Begins the placement of a replica that should be spread over the nodes, away from the other replicas of
   * its service or stateful set. Returns undefined if the workload is not a replica, or has no such siblings.
   */
  begin(request: VmSpawnRequest, id: string): Spread | undefined {
    const { replica } = request;
    if (replica === undefined) return undefined;
    const { application } = replica;
    const { ids, rest, isAlone } = this.#siblings(application, id);
    if (ids.length === 0) return undefined;
    const earlier = [...ids, ...rest].map((other) => this.#placing.get(other)?.chosen);
    const chosen = Promise.withResolvers<void>();
    const kind = hasData(request) ? undefined : `${application}/${replica.service}/${replica.revision}`;
    // If another replica of this service is being placed right now, share its offers (the nodes' answers on
    // whether they can run the replica). Do not use those of a replica that has already chosen its node,
    // because they may be minutes old.
    const leader = this.#placing.values().find((other) =>
      kind !== undefined && other.kind === kind && other.nodeId === undefined
    );
    const own: Placing = { chosen: chosen.promise, kind, shared: leader?.shared ?? new SharedOffers() };
    this.#placing.set(id, own);
    /**
     * A node can reject a replica because it already has too many replicas of the service. This map has the
     * minimum number that each such node is therefore known to have, by node id.
     */
    const least = new Map<string, number>();
    const counts = () => {
      const counted = this.#count(application, ids);
      for (const [nodeId, count] of least) counted.set(nodeId, Math.max(count, counted.get(nodeId) ?? 0));
      return counted;
    };
    return {
      turn: Promise.all(earlier).then(() => {}),
      shared: own.shared,
      isFollower: leader !== undefined,
      waiting: () =>
        [...this.#placing.values()].filter((other) =>
          other !== own && other.shared === own.shared && !other.nodeId
        ).length,
      counts: () => {
        const counted = counts();
        for (const [nodeId, count] of this.#count(application, rest)) {
          counted.set(nodeId, (counted.get(nodeId) ?? 0) + count / (rest.length + 1));
        }
        return counted;
      },
      refusal: (nodeId) => isAlone ? undefined : replicaLimitRefusal(request, counts().get(nodeId) ?? 0),
      choose(nodeId) {
        own.nodeId = nodeId;
        chosen.resolve();
        return { ids, max: counts().get(nodeId) ?? 0 };
      },
      exceeded(nodeId, { max }) {
        least.set(nodeId, max + 1);
        return max < ids.length;
      },
      [Symbol.dispose]: () => {
        chosen.resolve();
        if (this.#placing.get(id) === own) this.#placing.delete(id);
      },
    };
  }

  /**
   * Returns the ids of the replicas that should not run on the same node as a given replica. They come from
   * three sets, in order of priority:
   * - the other replicas of its service
   * - the replicas of services whose names differ from its own only in a number
   * - the replicas in its stateful set
   *
   * `ids` is the first set that is not empty, and `rest` has the members of the later sets. For example,
   * Redis and its Sentinels should all be spread out, but keeping the Sentinels apart matters most. `isAlone`
   * is set if the service has no other replica.
   */
  #siblings(application: string, id: string): { ids: string[]; rest: string[]; isAlone?: boolean } {
    const { apps, core } = this.#options;
    // Find the replica's service by looking for the replica's id in all revisions. The revision named in its
    // spawn request may not list the current replicas, because a replica keeps that request when the service
    // is scaled.
    const isOwn = ({ replicaIds }: ServiceRelease) => replicaIds.includes(id);
    const releases = apps.revisions.list(application).find(({ value }) => value.services.some(isOwn))?.value
      .services;
    if (releases === undefined) return { ids: [], rest: [] };
    const own = releases.find(isOwn)!;
    const requests = core.replicas(application).flatMap(({ workload }) => workload.sourceRequest ?? []);
    const withData = new Set(requests.filter(hasData).map(({ replica }) => replica?.service));
    const sets = statefulSets(releases, (service) => withData.has(service));
    const circles = [
      own.replicaIds,
      // Also spread services whose names differ only in a number (such as `etcd1` and `etcd2`) over different
      // nodes, even if they list no volumes. Their image may declare volumes, which is unknown before the
      // first start.
      releases.flatMap(({ service, replicaIds }) => areNumbered(own.service, service) ? replicaIds : []),
      otherMembers(sets, (replica) => replica.id === id).map((replica) => replica.id),
    ].map((ids) => ids.filter((other) => other !== id));
    const ids = circles.find(({ length }) => length > 0) ?? [];
    const rest = [...new Set(circles.flat()).difference(new Set(ids))];
    return { ids, rest, isAlone: circles[0].length === 0 };
  }

  #count(application: string, ids: readonly string[]): Map<string, number> {
    if (ids.length === 0) return new Map();
    const nodes = new Map<string, string>();
    for (const { nodeId, workload } of this.#options.core.replicas(application)) {
      if (!hasEnded(workload) && workload.status !== "stopping") nodes.set(workload.id, nodeId);
    }
    const counts = new Map<string, number>();
    for (const id of ids) {
      const nodeId = this.#placing.get(id)?.nodeId ?? nodes.get(id);
      if (nodeId !== undefined) counts.set(nodeId, (counts.get(nodeId) ?? 0) + 1);
    }
    return counts;
  }
}
