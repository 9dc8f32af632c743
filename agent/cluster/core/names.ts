import type { InstanceIndex } from "./instances.ts";
import { NextDeadline } from "../../../runtime/lib/next_deadline.ts";
import { DUPLICATE_HOLD_MS, END_AGAIN_MS } from "./limits.ts";

interface LostName {
  winner: string;
  dueMs: number;
}

/**
 * Resolves conflicts between workloads with the same name, which partitions and outdated views can cause. The oldest workload keeps
 * the name; the tie-breaker is the lowest id. The other workloads lose the name and keep running.
 *
 * The rule depends only on published states, so all nodes decide identically.
 */
export class NameWatch {
  readonly #selfId: string;
  readonly #instances: InstanceIndex;
  readonly #idsOf = new Map<string, Set<string>>();
  readonly #nameOf = new Map<string, string>();
  /** Workloads of this node that must give up their names, because another workload has the same name. */
  readonly #lost = new Map<string, LostName>();
  readonly #deadline = new NextDeadline(() => this.#nextMs());

  constructor(options: { selfId: string; instances: InstanceIndex }) {
    this.#selfId = options.selfId;
    this.#instances = options.instances;
  }

  /**
   * Number of this node's workloads that must give up their names, because another workload has the same
   * name.
   */
  get size(): number {
    return this.#lost.size;
  }

  /**
   * Checks again whether another workload has the same name as the workload `id`. Call this after a change of
   * the workload's instances or their nodes.
   */
  check(id: string, nowMs: number): void {
    const before = this.#nameOf.get(id);
    const now = this.#instances.live(id)[0]?.state.sourceRequest?.name || undefined;
    if (before !== now) {
      this.#move(id, before, now);
      if (before !== undefined) this.#judge(before, nowMs);
      if (now === undefined) this.#forget(id);
    }
    if (now !== undefined) this.#judge(now, nowMs);
  }

  /**
   * Returns the local workloads that must now give up their names because another workload has the same name.
   * `winner` is the id of the workload that keeps the name. A workload that still has the name after
   * {@linkcode END_AGAIN_MS} is returned again.
   */
  due(nowMs: number): { id: string; winner: string }[] {
    if (nowMs < this.nextMs()) return [];
    const due: { id: string; winner: string }[] = [];
    for (const [id, lost] of this.#lost) {
      if (lost.dueMs > nowMs) continue;
      lost.dueMs = nowMs + END_AGAIN_MS;
      due.push({ id, winner: lost.winner });
    }
    this.#deadline.changed();
    return due;
  }

  /**
   * Returns the time at which {@linkcode due} must next be called, to check whether a workload must give up a
   * duplicate name.
   */
  nextMs(): number {
    return this.#deadline.atMs;
  }

  #move(id: string, before: string | undefined, now: string | undefined): void {
    if (before !== undefined) {
      const ids = this.#idsOf.get(before)!;
      ids.delete(id);
      if (ids.size === 0) this.#idsOf.delete(before);
    }
    if (now === undefined) return void this.#nameOf.delete(id);
    this.#nameOf.set(id, now);
    this.#idsOf.getOrInsertComputed(now, () => new Set()).add(id);
  }

  #judge(name: string, nowMs: number): void {
    const ids = this.#idsOf.get(name);
    if (ids === undefined) return;
    const winner = ids.size === 1 ? undefined : this.#oldest(ids);
    for (const id of ids) {
      const isLost = winner !== undefined && id !== winner &&
        this.#instances.live(id).some(({ nodeId }) => nodeId === this.#selfId);
      if (!isLost) this.#forget(id);
      else if (this.#lost.get(id)?.winner !== winner) {
        this.#lost.set(id, { winner, dueMs: nowMs + DUPLICATE_HOLD_MS });
        this.#deadline.changed();
      }
    }
  }

  #oldest(ids: Iterable<string>): string {
    const aged = Array.from(
      ids,
      (id) => ({ id, createdAtMs: this.#instances.live(id)[0]?.state.createdAtMs ?? 0n }),
    );
    return aged.reduce((a, b) => {
      if (a.createdAtMs !== b.createdAtMs) return a.createdAtMs < b.createdAtMs ? a : b;
      return a.id < b.id ? a : b;
    }).id;
  }

  #forget(id: string): void {
    if (this.#lost.delete(id)) this.#deadline.changed();
  }

  #nextMs(): number {
    let next = Infinity;
    for (const { dueMs } of this.#lost.values()) next = Math.min(next, dueMs);
    return next;
  }
}
