import type { ClusterEffect, StoredNode, StoredRequests } from "../contract.ts";
import type { Instance, InstanceIndex } from "../instances.ts";
import type { NodeView, StateTable } from "../state_table.ts";
import type { Tombstones } from "../tombstones.ts";

/** The part of `CoreContext` that {@linkcode AbsentNodes} uses. */
interface Context {
  readonly nowMs: number;
  readonly instances: InstanceIndex;
  readonly touched: Set<string>;
  readonly tombstones: Tombstones;
  readonly selfId: string;
  readonly table: StateTable;
  readonly requests: StoredRequests;
  readonly awaited: Set<string>;
  emit(effect: ClusterEffect): void;
}

/**
 * An unreachable node whose state is unknown. Its workloads are known only from their stored spawn requests.
 */
export interface AbsentNode extends StoredNode {
  /** Monotonic time since which the node counts as failed, in milliseconds; undefined if it has left gracefully. */
  deadMs: number | undefined;
  /**
   * Whether the node is presumed stopped rather than failed. True if it was live when the local agent was
   * last stopped gracefully, and has been neither seen nor revoked since. This is needed because, in a
   * planned shutdown of all members, the last members have nobody to notify that they are leaving.
   */
  isAwaited: boolean;
}

/**
 * Adds the workloads of absent nodes to the instance index, so that they are listed, stopped and rescheduled
 * like the workloads of any unreachable node.
 *
 * A node is absent if it has stored spawn requests, is not live, and its state is unknown. This happens if
 * the node failed before the local agent started (as in an outage of all members), or if it was revoked or
 * removed from the membership.
 */
export class AbsentNodes {
  readonly #context: Context;
  readonly #nodes = new Map<string, AbsentNode>();
  /**
   * For each workload that is presumed to be running on a node whose state is unknown, the id of that node;
   * see {@linkcode presume}.
   */
  readonly #presumed = new Map<string, string>();

  constructor(context: Context) {
    this.#context = context;
  }

  get size(): number {
    return this.#nodes.size;
  }

  get(nodeId: string): AbsentNode | undefined {
    return this.#nodes.get(nodeId);
  }

  /**
   * Ids of the members that are live now or already presumed stopped. If one of them is unreachable when this
   * agent next starts, the agent presumes that it was stopped too, and has not failed; see {@linkcode
   * AbsentNode.isAwaited}.
   */
  get leftBehind(): string[] {
    const { table, awaited } = this.#context;
    const live = table.nodes.values().filter(({ kind, life }) => kind === "hypercore" && life === "live");
    return [...new Set([...awaited, ...live.map(({ id }) => id)])];
  }

  /**
   * Assumes that other nodes' workloads with mirrored volumes still run at their stored addresses, until
   * those nodes' states arrive. This keeps the workloads' published ports open after this agent starts.
   *
   * The assumption applies even before such a node has been found to be unreachable, and just after it
   * reconnects.
   */
  presume(): void {
    const { requests, selfId, table, touched } = this.#context;
    for (const nodeId of [...requests.nodeIds()]) {
      if (nodeId === selfId || table.get(nodeId)?.state !== undefined) continue;
      for (const [id, { state }] of requests.ofNode(nodeId)?.instances ?? []) {
        if (!state.mirrored) continue;
        this.#presumed.set(id, nodeId);
        touched.add(id);
      }
    }
  }

  /**
   * Returns a workload's instance on a node whose state is unknown, as derived from the stored spawn request.
   * Returns undefined if there is none, or if the workload was stopped.
   */
  presumed(id: string): Instance | undefined {
    const { requests, table, tombstones } = this.#context;
    const nodeId = this.#presumed.get(id);
    if (nodeId === undefined || table.get(nodeId)?.state !== undefined || tombstones.has(id)) {
      return undefined;
    }
    const state = requests.ofNode(nodeId)?.instances.get(id)?.state;
    return state && { nodeId, state };
  }

  /** Re-evaluates for every node whether it counts as absent. */
  sweep(): void {
    const { requests, touched } = this.#context;
    for (const id of this.#presumed.keys()) {
      if (this.presumed(id) !== undefined) continue;
      this.#presumed.delete(id);
      touched.add(id);
    }
    for (const nodeId of new Set([...this.#nodes.keys(), ...requests.nodeIds()])) this.#update(nodeId);
  }

  /**
   * Updates the tracking of absent nodes after the nodes in `views` have become reachable or unreachable, or
   * were removed from the cluster.
   */
  changed(views: readonly NodeView[]): void {
    for (const { id, deadMs } of views) this.#update(id, deadMs);
  }

  /**
   * Restarts the wait before rescheduling for all unreachable nodes whose state is unknown. Called when this
   * node regains a majority, because those nodes may be about to come back too. It also gives all live nodes
   * the same start time, which they need to take turns in rescheduling.
   */
  restartTimers(): void {
    const { nowMs } = this.#context;
    this.sweep();
    for (const node of this.#nodes.values()) if (node.deadMs !== undefined) node.deadMs = nowMs;
    this.touch();
  }

  /** Marks the workloads of all absent nodes (unreachable nodes whose state is unknown) for re-evaluation. */
  touch(): void {
    for (const { instances } of this.#nodes.values()) {
      for (const id of instances.keys()) this.#context.touched.add(id);
    }
  }

  /**
   * Re-evaluates whether a node is absent (unreachable, and known only from its stored spawn requests), and
   * updates its instances in the index. `failedMs` is the time at which gossip reported the node's failure,
   * if it did.
   */
  #update(nodeId: string, failedMs?: number): void {
    const { nowMs, instances, touched, tombstones, selfId, table, requests, awaited } = this.#context;
    const view = table.get(nodeId);
    const isKnown = nodeId === selfId || view?.life === "live" || view?.state !== undefined;
    if (isKnown || (awaited.has(nodeId) && !new Set(requests.memberIds()).has(nodeId))) {
      awaited.delete(nodeId);
    }
    const stored = isKnown ? undefined : requests.ofNode(nodeId);
    const before = this.#nodes.get(nodeId);
    for (const [id, { state }] of before?.instances ?? []) {
      // Forget that the unreachable node has an instance of this workload. Keep the instance if its spawn
      // request is still in the cluster's records, or if that node has since published a newer state for it.
      if (stored?.instances.has(id) || instances.instanceOf(id, nodeId)?.state !== state) continue;
      instances.set(id, nodeId, undefined);
      touched.add(id);
    }
    if (stored === undefined) return void this.#nodes.delete(nodeId);
    const hasLeft = view === undefined ? stored.hasLeft : view.life === "left";
    const deadMs = hasLeft ? undefined : before?.deadMs ?? failedMs ?? nowMs;
    const isAwaited = awaited.has(nodeId);
    this.#nodes.set(nodeId, { ...stored, deadMs, isAwaited });
    const isSame = deadMs === before?.deadMs && isAwaited === before?.isAwaited;
    let isExpected = false;
    for (const [id, { state }] of stored.instances) {
      if (instances.instanceOf(id, nodeId)?.state === state && isSame) continue;
      instances.set(id, nodeId, state);
      touched.add(id);
      if (tombstones.expectReturn(id)) isExpected = true;
    }
    if (isExpected) this.#context.emit({ kind: "save-tombstones" });
  }
}
