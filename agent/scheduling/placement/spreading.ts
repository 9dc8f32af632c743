import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { ClusterCore } from "../../cluster/state/core/cluster_core.ts";
import { hasEnded } from "../../cluster/state/core/instances.ts";
import { hasData } from "../../spec/directories.ts";
import { areNumbered, otherMembers, statefulSets } from "../../storage/volumes/stateful_sets.ts";
import { SharedOffers } from "./shared_offers.ts";

/**
 * Condition of a replica's start: the node refuses with `conflict` if it has more siblings than the placer has counted there. This
 * spreads replicas that different nodes place at the same time, as after a failure.
 */
export interface SiblingLimit {
  /** Ids of the other replicas of the service or stateful set, without those that an update replaces. */
  ids: string[];
  max: number;
}

export interface SpreadingOptions {
  core: Pick<ClusterCore, "replicas">;
  apps: {
    /** Returns the revisions of an application, newest first. */
    revisions(name: string): readonly { value: { services: readonly ServiceRelease[] } }[];
  };
}

/** The placement of one replica among its siblings. Dispose of it when the placement has ended. */
export interface Spread extends Disposable {
  /**
   * Resolves once the siblings whose placements began earlier on this node have chosen their nodes. The first slots are thus spread
   * too, and these remain when the service is scaled down.
   */
  readonly turn: Promise<void>;
  /** Offers that it shares with the equal siblings that are being placed. Replicas with data are not equal. */
  readonly shared: SharedOffers;
  /** Whether an earlier sibling collects these offers, so that this one should not ask before its {@linkcode turn}. */
  readonly isFollower: boolean;
  /** Returns the number of other replicas that share these offers and have no node yet. */
  waiting(): number;
  /**
   * Returns the number of siblings that run or are being started on each node, by node id. The rest of the replica's stateful set
   * adds less than 1, so it decides only between nodes with equally many siblings.
   */
  counts(): ReadonlyMap<string, number>;
  /** Records that the replica is being started on a node. Returns the condition for that. */
  choose(nodeId: string): SiblingLimit;
  /** Records that a node has more siblings than `limit` allows. Returns false if that is impossible. */
  exceeded(nodeId: string, limit: SiblingLimit): boolean;
}

/** A placement in progress. */
interface Placing {
  nodeId?: string;
  /** Resolves once it has a node, or has failed. */
  chosen: Promise<void>;
  /** Equal for replicas that get the same offers; undefined for one with data. */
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

  /** Begins the placement of a workload. Returns undefined unless it is one of several replicas of a service or stateful set. */
  begin(request: VmSpawnRequest, id: string): Spread | undefined {
    const { replica } = request;
    if (replica === undefined) return undefined;
    const { application } = replica;
    const { ids, rest } = this.#siblings(application, id);
    if (ids.length === 0) return undefined;
    const earlier = [...ids, ...rest].map((other) => this.#placing.get(other)?.chosen);
    const chosen = Promise.withResolvers<void>();
    const kind = hasData(request) ? undefined : `${application}/${replica.service}/${replica.revision}`;
    // The offers of a sibling that has chosen its node may be minutes old.
    const leader = this.#placing.values().find((other) =>
      kind !== undefined && other.kind === kind && other.nodeId === undefined
    );
    const own: Placing = { chosen: chosen.promise, kind, shared: leader?.shared ?? new SharedOffers() };
    this.#placing.set(id, own);
    /** Numbers of siblings that nodes have at least, according to their refusals. */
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
   * Returns the ids of a replica's siblings: the other replicas of its service, or else the services that are numbered like it, or else
   * its stateful set. `rest` are the others of these. Redis and its Sentinels have one image, but two Sentinels must not share a node.
   */
  #siblings(application: string, id: string): { ids: string[]; rest: string[] } {
    const { apps, core } = this.#options;
    // A replica keeps its revision when the service is scaled, so only the list of ids shows which ones belong together.
    const isOwn = ({ replicaIds }: ServiceRelease) => replicaIds.includes(id);
    const releases = apps.revisions(application).find(({ value }) => value.services.some(isOwn))?.value
      .services;
    if (releases === undefined) return { ids: [], rest: [] };
    const own = releases.find(isOwn)!;
    const requests = core.replicas(application).flatMap(({ workload }) => workload.sourceRequest ?? []);
    const withData = new Set(requests.filter(hasData).map(({ replica }) => replica?.service));
    const sets = statefulSets(releases, (service) => withData.has(service));
    const circles = [
      own.replicaIds,
      // Also without volumes, because those that the image declares are unknown before its first start.
      releases.flatMap(({ service, replicaIds }) => areNumbered(own.service!, service!) ? replicaIds : []),
      otherMembers(sets, (replica) => replica.id === id).map((replica) => replica.id),
    ].map((ids) => ids.filter((other) => other !== id));
    const ids = circles.find(({ length }) => length > 0) ?? [];
    return { ids, rest: [...new Set(circles.flat()).difference(new Set(ids))] };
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
