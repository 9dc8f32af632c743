import { backoffMs } from "../../../../runtime/lib/backoff.ts";
import type { CoreContext } from "./context.ts";
import type { ClusterEffect } from "./contract.ts";
import {
  MAX_RESCHEDULES,
  RESCHEDULE_RETRY_MAX_MS,
  RESCHEDULE_RETRY_MS,
  RESCHEDULE_TIMEOUT_MS,
} from "./limits.ts";

/** Time for which a workload is tried while its node still has it, milliseconds. */
export const EVACUATION_MS = 60_000;

type Reschedule = ClusterEffect & { kind: "reschedule" };

interface Evacuation {
  effect: Reschedule;
  askedMs: number;
  /** Time of the next attempt; infinity during one. */
  dueMs: number;
  failures: number;
}

/**
 * Reschedules workloads of a node that has not failed, but whose mirrors must take over. Their requests are kept here, because that node
 * removes its instances as soon as it has lost their volumes.
 */
export class Evacuations {
  readonly #context: Pick<CoreContext, "nowMs" | "instances" | "tombstones" | "emit">;
  readonly #pending = new Map<string, Evacuation>();

  constructor(context: Pick<CoreContext, "nowMs" | "instances" | "tombstones" | "emit">) {
    this.#context = context;
  }

  /** Lets {@linkcode tick} emit an effect until it has succeeded or is obsolete. */
  add(effect: Reschedule): void {
    const { nowMs } = this.#context;
    this.#pending.set(effect.id, {
      dueMs: nowMs,
      failures: 0,
      ...this.#pending.get(effect.id),
      effect,
      askedMs: nowMs,
    });
  }

  /** Handles the result of an effect. */
  done(id: string, { ok }: { ok: boolean }): void {
    const each = this.#pending.get(id);
    if (ok || each === undefined) return void this.#pending.delete(id);
    each.dueMs = this.#context.nowMs +
      backoffMs(each.failures++, { firstMs: RESCHEDULE_RETRY_MS, maxMs: RESCHEDULE_RETRY_MAX_MS });
  }

  /** Emits the effects that are due. */
  tick(): void {
    for (const [id, each] of this.#pending) {
      if (each.dueMs > this.#context.nowMs || this.#isFull) continue;
      each.dueMs = Infinity;
      if (this.#isObsolete(each)) this.#pending.delete(id);
      else this.#context.emit(each.effect);
    }
  }

  nextMs(): number {
    if (this.#pending.size === 0 || this.#isFull) return Infinity;
    return Math.min(...this.#pending.values().map(({ dueMs }) => dueMs));
  }

  get #isFull(): boolean {
    return [...this.#pending.values()].filter(({ dueMs }) => dueMs === Infinity).length >= MAX_RESCHEDULES;
  }

  #isObsolete({ effect: { id, from, generation }, askedMs }: Evacuation): boolean {
    const { nowMs, instances, tombstones } = this.#context;
    const status = instances.instanceOf(id, from)?.state.status ?? "stopping";
    const isReplaced = instances.live(id).some(({ state }) => state.generation >= generation);
    return isReplaced || tombstones.has(id) || status === "stopped" ||
      nowMs - askedMs > (status === "stopping" ? RESCHEDULE_TIMEOUT_MS : EVACUATION_MS);
  }
}
