import { bareReason } from "../../../runtime/lib/errors.ts";
import type { MoveDelay, PendingMoves } from "../placement/pending_moves.ts";
import { moveAction } from "./cluster_moves.ts";
import type { Mover } from "./mover.ts";

/**
 * How long the reason for a failed move stays published, in milliseconds. The volume's supervision repeats the
 * move sooner than that for as long as the volume fails.
 */
export const FAILURE_SHOWN_MS = 30_000;

/**
 * Moves workloads off this node because it cannot serve their mirrored volume, for example on a full disk.
 * `agent/storage/mirrors/held_volume.ts` decides when.
 */
export class FailingVolumeMoves implements Disposable {
  readonly #mover: Pick<Mover, "move">;
  readonly #pendingMoves: Pick<PendingMoves, "set">;
  readonly #failures = new Map<string, MoveDelay>();
  readonly #expiries = new Map<string, ReturnType<typeof setTimeout>>();

  constructor(mover: Pick<Mover, "move">, pendingMoves: Pick<PendingMoves, "set">) {
    this.#mover = mover;
    this.#pendingMoves = pendingMoves;
  }

  /** Moves a workload and its group to any eligible node. If that fails, publishes the reason and throws it. */
  async move(id: string, signal: AbortSignal): Promise<void> {
    try {
      await Array.fromAsync(this.#mover.move(id, { to: "", signal }));
      this.#forget(id);
    } catch (error) {
      signal.throwIfAborted();
      clearTimeout(this.#expiries.get(id));
      this.#expiries.set(id, setTimeout(() => this.#forget(id), FAILURE_SHOWN_MS));
      this.#failures.set(id, { reason: bareReason(error, moveAction(id)), isBlocked: true });
      this.#pendingMoves.set("failing-volume", this.#failures);
      throw error;
    }
  }

  [Symbol.dispose](): void {
    for (const timer of this.#expiries.values()) clearTimeout(timer);
  }

  #forget(id: string): void {
    clearTimeout(this.#expiries.get(id));
    this.#expiries.delete(id);
    this.#failures.delete(id);
    this.#pendingMoves.set("failing-volume", this.#failures);
  }
}
