import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ClusterCore } from "../cluster/core/cluster_core.ts";
import { hasEnded } from "../cluster/core/copies.ts";

/**
 * Condition of a replica's start: the node refuses with `conflict` if it has more siblings than the placer has counted there. This
 * spreads replicas that different nodes place at the same time, as after a failure.
 */
export interface SiblingLimit {
  /** Ids of the other replicas of the service, without those that an update replaces. */
  ids: string[];
  max: number;
}

/** Dependencies of {@linkcode Spreading}. */
export interface SpreadingOptions {
  core: Pick<ClusterCore, "replicas">;
  apps: {
    /** Returns the revisions of an application, newest first. */
    revisions(name: string): readonly { value: { services: readonly { replicaIds: string[] }[] } }[];
  };
}

/** The placement of one replica among its siblings. Dispose of it when the placement has ended. */
export interface Spread extends Disposable {
  /**
   * Resolves once the siblings whose placements began earlier on this node have chosen their nodes. The first slots are thus spread
   * too, and these remain when the service is scaled down.
   */
  readonly turn: Promise<void>;
  /** Returns the number of siblings that run or are being started on each node, by node id. */
  counts(): ReadonlyMap<string, number>;
  /** Records that the replica is being started on a node. Returns the condition for that. */
  choose(nodeId: string): SiblingLimit;
  /** Records that a node has more siblings than `limit` allows. Returns false if that is impossible. */
  exceeded(nodeId: string, limit: SiblingLimit): boolean;
}

/** Tracks the replicas that this node is placing, so that concurrent placements of a service choose different nodes. */
export class Spreading {
  readonly #options: SpreadingOptions;
  /** Placements in progress, by workload id. `chosen` resolves once a placement has a node, or has failed. */
  readonly #placing = new Map<string, { nodeId?: string; chosen: Promise<void> }>();

  constructor(options: SpreadingOptions) {
    this.#options = options;
  }

  /** Begins the placement of a workload. Returns undefined unless it is one of several replicas of a service. */
  begin({ replica }: VmSpawnRequest, id: string): Spread | undefined {
    if (replica === undefined) return undefined;
    const { application } = replica;
    // A replica keeps its revision when the service is scaled, so only the list of ids shows which ones belong together.
    const release = this.#options.apps.revisions(application).flatMap(({ value }) => value.services)
      .find(({ replicaIds }) => replicaIds.includes(id));
    const ids = release?.replicaIds.filter((other) => other !== id) ?? [];
    if (ids.length === 0) return undefined;
    const earlier = ids.map((other) => this.#placing.get(other)?.chosen);
    const chosen = Promise.withResolvers<void>();
    const own = { nodeId: undefined as string | undefined, chosen: chosen.promise };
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
      counts,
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

  #count(application: string, ids: readonly string[]): Map<string, number> {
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
