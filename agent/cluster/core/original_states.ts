import { create } from "@bufbuild/protobuf";
import { NodeStateResponseSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { CoreContext } from "./context.ts";
import { isRunning } from "./copies.ts";
import { decodeFragment, encodeFragments, FragmentAssembler } from "./original_fragments.ts";
import { FRAGMENTS_MS } from "./limits.ts";
import type { NodeView } from "./state_table.ts";
import { GOSSIP } from "./tags.ts";

/**
 * Timeout of a stop request to a node that runs the Go original, in milliseconds. After the timeout, the workload counts as stopped
 * even without a new state, because such a node publishes nothing once its last workload has stopped.
 */
export const ORIGINAL_STOP_MS = 15_000;

/** Interval at which expired broadcasts are removed, in milliseconds. */
const SWEEP_MS = 30_000;

/**
 * Exchanges states with nodes that run the Go original, the program with which this one is compatible. They broadcast only changes,
 * so their last state is valid as long as membership considers them alive.
 */
export class OriginalStates {
  readonly #context: CoreContext;
  readonly #selfName: string;
  readonly #assembler = new FragmentAssembler();
  /** Pending stop requests to nodes that run the Go original, by workload id. */
  readonly #stopping = new Map<string, { nodeId: string; sinceMs: number }>();
  #dueMs = 0;
  #sweepMs = 0;
  /** Number of rejected fragments. */
  refused = 0;

  constructor(context: CoreContext, selfName: string) {
    this.#context = context;
    this.#selfName = selfName;
  }

  /** Handles a gossip event with a fragment of the state of a node that runs the Go original. */
  receive(payload: Uint8Array): void {
    const context = this.#context;
    const { nowMs, table } = context;
    const fragment = decodeFragment(payload);
    if (fragment instanceof Error) return void this.refused++;
    if (fragment.name === this.#selfName) return;
    const view = table.get(fragment.name);
    // Ignores fragments from Hypercore agents, which broadcast them only for nodes that run the Go original.
    if (view?.kind === "hypercore" || this.#isOurs(fragment.name)) return;
    if (view === undefined) return void this.refused++;
    const state = this.#assembler.take(fragment, nowMs);
    if (state === undefined) return;
    const isFirst = view.state === undefined;
    const outcome = state instanceof Error ? undefined : table.applyForeign(view.id, state);
    if (outcome?.kind !== "applied") return void this.refused++;
    context.copied(view, outcome.ids, isFirst);
    view.heardMs = nowMs;
  }

  /**
   * Records a stop request to a node that runs the Go original. If the node publishes no state within {@linkcode ORIGINAL_STOP_MS},
   * the workload counts as stopped.
   */
  stopAsked(id: string): void {
    const { nowMs, copies, table } = this.#context;
    const copy = copies.of(id).find(({ nodeId }) => table.get(nodeId)?.kind === "foreign");
    if (copy !== undefined) this.#stopping.set(id, { nodeId: copy.nodeId, sinceMs: nowMs });
  }

  #endStopped(): void {
    const { nowMs, table } = this.#context;
    for (const [id, { nodeId, sinceMs }] of this.#stopping) {
      const view = table.get(nodeId);
      const known = view?.state?.workloads;
      if (known?.has(id) && view!.heardMs <= sinceMs && nowMs - sinceMs < ORIGINAL_STOP_MS) continue;
      this.#stopping.delete(id);
      if (!known?.has(id) || view!.heardMs > sinceMs) continue;
      const workloads = [...known.values()].map(({ state }) => state).filter((state) => state.id !== id);
      const state = create(NodeStateResponseSchema, { ...view!.state!.header, workloads });
      const outcome = table.applyForeign(nodeId, state);
      if (outcome.kind === "applied") this.#context.copied(view!, outcome.ids, false);
    }
  }

  /** Drops the fragments of a removed member. */
  forget(view: NodeView): void {
    this.#assembler.forget(view.member.name);
  }

  /**
   * Removes expired fragments and stopped workloads. If the cluster has live nodes that run the Go original, broadcasts this node's
   * state in their format.
   */
  tick(): void {
    const { nowMs, own, random } = this.#context;
    if (nowMs >= this.#sweepMs) {
      this.#sweepMs = nowMs + SWEEP_MS;
      this.#assembler.sweep(nowMs);
    }
    if (this.#stopping.size > 0) this.#endStopped();
    if (nowMs < this.#dueMs) return;
    this.#dueMs = nowMs + FRAGMENTS_MS;
    if (!this.#hasListener()) return;
    const workloads = Array.from(own.workloads.values(), ({ state }) => state)
      .filter(isRunning);
    const broadcast = {
      name: this.#selfName,
      uuid: uuid(random.bytes(16)),
      workloads,
      beacon: own.header.beacon,
    };
    for (const payload of encodeFragments(broadcast)) {
      this.#context.emit({ kind: "event", name: GOSSIP.stateBroadcast, payload });
    }
  }

  nextMs(): number {
    return Math.min(this.#sweepMs, this.#dueMs);
  }

  #hasListener(): boolean {
    for (const { kind, life } of this.#context.table.nodes.values()) {
      if (kind === "foreign" && life === "live") return true;
    }
    return false;
  }

  #isOurs(name: string): boolean {
    for (const { kind, member } of this.#context.table.nodes.values()) {
      if (kind === "hypercore" && member.name === name) return true;
    }
    return false;
  }
}

/** Returns a version 4 UUID (RFC 9562) made of 16 random bytes. */
function uuid(bytes: Uint8Array): string {
  bytes[6] = bytes[6] & 0x0f | 0x40;
  bytes[8] = bytes[8] & 0x3f | 0x80;
  const hex = bytes.toHex();
  return [hex.slice(0, 8), hex.slice(8, 12), hex.slice(12, 16), hex.slice(16, 20), hex.slice(20)].join("-");
}
