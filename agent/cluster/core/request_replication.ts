import { toBinary } from "@bufbuild/protobuf";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { NextDeadline } from "./next_deadline.ts";
import {
  MAX_REPLICA_BYTES,
  MAX_REPLICAS,
  MAX_REPLICATIONS,
  MAX_RESCHEDULERS,
  REPLICA_KEEP_MS,
  REPLICATION_RETRY_MS,
} from "./limits.ts";
import type { Rendezvous } from "./rendezvous.ts";

interface Replica {
  ownerNodeId: string;
  request: VmSpawnRequest;
  bytes: number;
  /** Time since which no node has had a copy of the workload; undefined while there is a copy. */
  orphanMs: number | undefined;
}

/**
 * Replicas of the complete spawn requests of other nodes' workloads, including secrets. Stored in memory only, for rescheduling.
 */
export class RequestReplicas {
  readonly #replicas = new Map<string, Replica>();
  #bytes = 0;

  get size(): number {
    return this.#replicas.size;
  }

  /** Stores a spawn request. If a limit is reached, rejects the request and returns the reason. */
  keep(id: string, ownerNodeId: string, request: VmSpawnRequest): string | undefined {
    const bytes = toBinary(VmSpawnRequestSchema, request).length;
    const freed = this.#replicas.get(id);
    if (freed === undefined && this.#replicas.size >= MAX_REPLICAS) {
      return `${MAX_REPLICAS} requests are kept already`;
    }
    if (this.#bytes - (freed?.bytes ?? 0) + bytes > MAX_REPLICA_BYTES) {
      return `the requests kept would take more than ${MAX_REPLICA_BYTES} bytes`;
    }
    this.drop(id);
    this.#bytes += bytes;
    this.#replicas.set(id, { ownerNodeId, request, bytes, orphanMs: undefined });
  }

  get(id: string): VmSpawnRequest | undefined {
    return this.#replicas.get(id)?.request;
  }

  has(id: string): boolean {
    return this.#replicas.has(id);
  }

  drop(id: string): void {
    const known = this.#replicas.get(id);
    if (known === undefined) return;
    this.#bytes -= known.bytes;
    this.#replicas.delete(id);
  }

  /** Removes requests whose workload has been missing from all nodes for {@linkcode REPLICA_KEEP_MS}. */
  sweep(nowMs: number, exists: (id: string) => boolean): void {
    for (const [id, replica] of this.#replicas) {
      if (exists(id)) replica.orphanMs = undefined;
      else if (replica.orphanMs === undefined) replica.orphanMs = nowMs;
      else if (nowMs - replica.orphanMs >= REPLICA_KEEP_MS) this.drop(id);
    }
  }
}

/** A node that should store a replica of a request. */
interface Holder {
  /** Incarnation of the node when the request was sent to it. If it has changed, the node has restarted and lost the request. */
  incarnation: bigint | undefined;
  state: "wanted" | "asked" | "given";
  dueMs: number;
}

/**
 * Schedules the replication of this node's spawn requests to the nodes that would reschedule its workloads. Only requests that are
 * incomplete in the published state need replicas.
 */
export class RequestReplication {
  readonly #holders = new Map<string, Map<string, Holder>>();
  readonly #deadline = new NextDeadline(() => this.#nextMs());
  #asked = 0;

  /** Number of workloads with replicated requests. */
  get size(): number {
    return this.#holders.size;
  }

  /**
   * Recalculates which nodes should store a replica of each request. `ids` are the workloads whose requests need replicas.
   * `rankingOf` ranks the members that reschedule a workload.
   */
  plan(ids: Iterable<string>, options: {
    rankingOf: (id: string) => Rendezvous;
    selfId: string;
    nowMs: number;
    incarnationOf: (nodeId: string) => bigint | undefined;
  }): void {
    const { rankingOf, selfId, nowMs, incarnationOf } = options;
    this.#deadline.changed();
    const seen = new Set<string>();
    for (const id of ids) {
      seen.add(id);
      const known = this.#holders.get(id) ?? new Map<string, Holder>();
      const next = new Map<string, Holder>();
      for (const nodeId of rankingOf(id).first(id, MAX_RESCHEDULERS, selfId)) {
        const incarnation = incarnationOf(nodeId);
        const holder = known.get(nodeId);
        const isLost = holder?.state === "given" && holder.incarnation !== incarnation;
        next.set(nodeId, holder && !isLost ? holder : { incarnation, state: "wanted", dueMs: nowMs });
      }
      this.#replace(id, known, next);
    }
    for (const [id, known] of this.#holders) {
      if (seen.has(id)) continue;
      this.#replace(id, known, new Map());
      this.#holders.delete(id);
    }
  }

  #replace(id: string, known: ReadonlyMap<string, Holder>, next: Map<string, Holder>): void {
    for (const [nodeId, holder] of known) {
      if (holder.state === "asked" && next.get(nodeId) !== holder) this.#asked--;
    }
    this.#holders.set(id, next);
  }

  /**
   * Returns the transfers that are due, and marks them as in flight. The result maps workload ids to the ids of the target nodes.
   */
  due(nowMs: number, incarnationOf: (nodeId: string) => bigint | undefined): Map<string, string[]> {
    const due = new Map<string, string[]>();
    if (nowMs < this.nextMs()) return due;
    this.#deadline.changed();
    for (const [id, holders] of this.#holders) {
      for (const [nodeId, holder] of holders) {
        if (holder.state === "given" || holder.dueMs > nowMs) continue;
        if (holder.state === "wanted" && this.#asked >= MAX_REPLICATIONS) continue;
        if (holder.state === "wanted") this.#asked++;
        holder.state = "asked";
        holder.incarnation = incarnationOf(nodeId);
        holder.dueMs = nowMs + REPLICATION_RETRY_MS;
        due.set(id, [...due.get(id) ?? [], nodeId]);
      }
    }
    return due;
  }

  /** Records the result of a transfer. A failed transfer is retried. */
  done(id: string, nodeId: string, options: { ok: boolean; nowMs: number }): void {
    const holder = this.#holders.get(id)?.get(nodeId);
    if (holder?.state !== "asked") return;
    this.#deadline.changed();
    this.#asked--;
    holder.state = options.ok ? "given" : "wanted";
    holder.dueMs = options.nowMs + REPLICATION_RETRY_MS;
  }

  /** Returns the time at which {@linkcode due} must be called next. */
  nextMs(): number {
    return this.#deadline.atMs;
  }

  #nextMs(): number {
    let next = Infinity;
    for (const holders of this.#holders.values()) {
      for (const { state, dueMs } of holders.values()) {
        const isReady = state === "asked" || (state === "wanted" && this.#asked < MAX_REPLICATIONS);
        if (isReady) next = Math.min(next, dueMs);
      }
    }
    return next;
  }
}
