import type { ClusterEffect, StoredNode, StoredRequests } from "./contract.ts";
import type { Instance, InstanceIndex } from "./instances.ts";
import type { NodeView, StateTable } from "./state_table.ts";
import type { Tombstones } from "./tombstones.ts";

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

/** An unreachable node of whose workloads only the stored requests are known. */
export interface AbsentNode extends StoredNode {
  /** Monotonic time since which the node counts as failed, in milliseconds; undefined if it has left gracefully. */
  deadMs: number | undefined;
  /**
   * Whether it was live when this node's agent was stopped gracefully, and has been neither seen nor revoked since. In a planned shutdown
   * of all members, the last ones have nobody to tell that they leave.
   */
  isAwaited: boolean;
}

/**
 * Adds the workloads of absent nodes to the index of instances, so that they are listed, stopped and rescheduled like those of any
 * unreachable node. A node is absent if it has stored requests, is not live, and its state is unknown: it failed before this agent
 * started, as in an outage of all members, or it was revoked or removed from the membership.
 */
export class AbsentNodes {
  readonly #context: Context;
  readonly #nodes = new Map<string, AbsentNode>();
  /** Node ids by workload id; see {@linkcode presume}. */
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

  /** Ids of the members that the next agent awaits if this one is stopped now; see {@linkcode AbsentNode.isAwaited}. */
  get leftBehind(): string[] {
    const { table, awaited } = this.#context;
    const live = table.nodes.values().filter(({ kind, life }) => kind === "hypercore" && life === "live");
    return [...new Set([...awaited, ...live.map(({ id }) => id)])];
  }

  /**
   * Presumes that mirrored workloads run at their stored addresses until the states of their nodes arrive, so that their published ports
   * stay open. That includes the moments in which such a node is not absent: before the first sweep, and just after its return.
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

  /** Returns the instance of a workload that is still presumed to run, if any. */
  presumed(id: string): Instance | undefined {
    const { requests, table, tombstones } = this.#context;
    const nodeId = this.#presumed.get(id);
    if (nodeId === undefined || table.get(nodeId)?.state !== undefined || tombstones.has(id)) {
      return undefined;
    }
    const state = requests.ofNode(nodeId)?.instances.get(id)?.state;
    return state && { nodeId, state };
  }

  /** Re-evaluates all nodes. */
  sweep(): void {
    const { requests, touched } = this.#context;
    for (const id of this.#presumed.keys()) {
      if (this.presumed(id) !== undefined) continue;
      this.#presumed.delete(id);
      touched.add(id);
    }
    for (const nodeId of new Set([...this.#nodes.keys(), ...requests.nodeIds()])) this.#update(nodeId);
  }

  /** Re-evaluates nodes after a change of their reachability, or their removal from the membership. */
  changed(views: readonly NodeView[]): void {
    for (const { id, deadMs } of views) this.#update(id, deadMs);
  }

  /**
   * Counts the absences from now on. Called when a majority has returned: the other machines may be about to follow. All nodes then
   * count from the same moment, so that they take their turns in rescheduling.
   */
  restartTimers(): void {
    const { nowMs } = this.#context;
    this.sweep();
    for (const node of this.#nodes.values()) if (node.deadMs !== undefined) node.deadMs = nowMs;
    this.touch();
  }

  /** Marks the workloads of all absent nodes for re-evaluation. */
  touch(): void {
    for (const { instances } of this.#nodes.values()) {
      for (const id of instances.keys()) this.#context.touched.add(id);
    }
  }

  /** `failedMs` is the time at which gossip reported the node's failure, if it has. */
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
      // The node's own state may have replaced the instance already.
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
