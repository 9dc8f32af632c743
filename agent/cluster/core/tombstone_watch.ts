import { create } from "@bufbuild/protobuf";
import { type Tombstone, TombstoneSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { CoreContext } from "./context.ts";
import { NextDeadline } from "../../../runtime/lib/next_deadline.ts";
import { END_AGAIN_MS, TOMBSTONE_CONFLICT_MS, TOMBSTONE_MS } from "./limits.ts";
import { Rendezvous } from "./rendezvous.ts";
import type { Tombstones } from "./tombstones.ts";

/**
 * Nodes take turns to republish a tombstone that another node has missed: each waits {@linkcode
 * TOMBSTONE_CONFLICT_MS} longer than the one before it, so that usually only the first does it. This is the
 * maximum number of such waits.
 */
const MAX_WAITS = 8;

/**
 * Enforces tombstones: stops local instances of permanently stopped workloads, and republishes a tombstone if
 * another live node still has an instance.
 */
export class TombstoneWatch {
  readonly tombstones: Tombstones;
  readonly #context: CoreContext;
  /** Scheduled times for stopping the local instances of workloads that have a tombstone, by workload id. */
  readonly #endings = new Map<string, number>();
  /**
   * Scheduled times for republishing tombstones, by workload id. A tombstone is republished if another live node still has an instance
   * of the workload.
   */
  readonly #conflicts = new Map<string, number>();

  readonly #deadline = new NextDeadline(() => this.#nextMs());
  readonly #onStated: (tombstone: Tombstone) => void;

  /**
   * `onStated` is called whenever this node publishes a tombstone, which tells the other nodes that a
   * workload was stopped permanently.
   */
  constructor(context: CoreContext, onStated: (tombstone: Tombstone) => void) {
    this.#context = context;
    this.tombstones = context.tombstones;
    this.#onStated = onStated;
  }

  get sizes(): { tombstones: number; endings: number; conflicts: number } {
    return { tombstones: this.tombstones.size, endings: this.#endings.size, conflicts: this.#conflicts.size };
  }

  /** Records that this node has stopped a workload permanently. */
  stop(id: string, generation: bigint): void {
    const { wallMs } = this.#context;
    this.#state(create(TombstoneSchema, { id, generation, stoppedAtMs: BigInt(Math.round(wallMs)) }));
  }

  /** Records the tombstones of stopped workloads that the node `from` has published. */
  learn(tombstones: readonly Tombstone[], from: string): void {
    const { wallMs, touched, own } = this.#context;
    let isNew = false;
    for (const tombstone of tombstones) {
      // If this node still has the workload, accept the tombstone even if it has expired by the local clock,
      // so that the instance is stopped.
      if (own.workloads.has(tombstone.id) && Number(tombstone.stoppedAtMs) + TOMBSTONE_MS <= wallMs) {
        this.tombstones.expectReturn(tombstone.id);
      }
      if (!this.tombstones.add(tombstone, { wallMs, isOwn: false, from })) continue;
      isNew = true;
      touched.add(tombstone.id);
    }
    if (isNew) this.#context.emit({ kind: "save-tombstones" });
  }

  /**
   * Schedules or cancels the actions for a workload's tombstone: stopping the local instance, and
   * republishing the tombstone if another node still has an instance.
   */
  check(id: string): void {
    this.#deadline.changed();
    const buried = this.tombstones.get(id);
    if (buried === undefined) {
      this.#endings.delete(id);
      this.#conflicts.delete(id);
      return;
    }
    const { nowMs, instances, selfId, table } = this.#context;
    const live = instances.forbidden(id);
    if (!live.some(({ nodeId }) => nodeId === selfId)) this.#endings.delete(id);
    else this.#endings.getOrInsert(id, nowMs + (buried.isOwn ? END_AGAIN_MS : 0));
    const isElsewhere = live.some(({ nodeId }) => table.get(nodeId)?.kind === "hypercore");
    const isStated = buried.isOwn &&
      Number(buried.tombstone.stoppedAtMs) + TOMBSTONE_MS > this.#context.wallMs;
    if (!isElsewhere || isStated) this.#conflicts.delete(id);
    else if (!this.#conflicts.has(id)) {
      const position = new Rendezvous(this.#context.liveNodes()).position(id, selfId, { most: MAX_WAITS });
      this.#conflicts.set(id, nowMs + TOMBSTONE_CONFLICT_MS * (1 + position));
    }
  }

  /**
   * Performs the actions that are due: removes expired tombstones, stops local instances of workloads with a
   * tombstone, and republishes tombstones that other nodes have missed.
   */
  tick(): void {
    const { nowMs, wallMs, instances, own } = this.#context;
    if (this.tombstones.expire(wallMs)) this.#context.emit({ kind: "save-tombstones" });
    if (nowMs < this.nextMs()) return;
    this.#deadline.changed();
    for (const [id, dueMs] of this.#endings) {
      if (dueMs > nowMs) continue;
      this.#endings.set(id, nowMs + END_AGAIN_MS);
      const generation = own.workloads.get(id)?.state.generation ?? 0n;
      this.#context.emit({ kind: "end-stopped", id, generation, from: this.tombstones.get(id)?.from });
    }
    for (const [id, dueMs] of this.#conflicts) {
      if (dueMs > nowMs) continue;
      this.#conflicts.delete(id);
      const buried = this.tombstones.get(id);
      if (buried === undefined || instances.forbidden(id).length === 0) continue;
      // A node still runs this workload although it was stopped. Publish its tombstone again with the current
      // time, because other nodes reject an expired tombstone.
      this.tombstones.miss(id);
      this.stop(id, buried.tombstone.generation);
    }
  }

  nextMs(): number {
    return this.#deadline.atMs;
  }

  #nextMs(): number {
    let next = Infinity;
    for (const dueMs of this.#endings.values()) next = Math.min(next, dueMs);
    for (const dueMs of this.#conflicts.values()) next = Math.min(next, dueMs);
    return next;
  }

  #state(tombstone: Tombstone): void {
    const { wallMs, touched } = this.#context;
    if (!this.tombstones.add(tombstone, { wallMs, isOwn: true })) return;
    touched.add(tombstone.id);
    this.#context.emit({ kind: "save-tombstones" });
    this.#onStated(this.tombstones.get(tombstone.id)!.tombstone);
  }
}
