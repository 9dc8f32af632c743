import { create } from "@bufbuild/protobuf";
import { type PendingMove, PendingMoveSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";

/** Why workloads are to leave this node; see `PendingMove.cause`. The most urgent cause comes first. */
const CAUSES = ["failing-volume", "failed-starts", "drain"] as const;

/** What delays the move of a workload. */
export type MoveDelay = Pick<PendingMove, "reason" | "isBlocked">;

/**
 * The workloads that are to leave this node and have not moved yet. The node publishes each delay in the
 * workload's state, from which `check`, `apps` and the dashboard show it.
 */
export class PendingMoves {
  readonly #byCause = new Map<typeof CAUSES[number], ReadonlyMap<string, PendingMove>>();
  readonly #onChange: () => void;

  constructor(onChange: () => void) {
    this.#onChange = onChange;
  }

  /** Replaces all pending moves that have this cause. The keys of `delays` are workload ids. */
  set(cause: typeof CAUSES[number], delays: ReadonlyMap<string, MoveDelay>): void {
    const before = this.#byCause.get(cause);
    if (delays.size === 0 && !before?.size) return;
    const moves = delays.entries().map(([id, delay]) => {
      const known = before?.get(id);
      const isSame = known?.reason === delay.reason && known.isBlocked === delay.isBlocked;
      return [id, isSame ? known : create(PendingMoveSchema, { cause, ...delay })] as const;
    });
    this.#byCause.set(cause, new Map(moves));
    this.#onChange();
  }

  /**
   * Returns the most urgent pending move of a workload; undefined if the workload is to stay. Returns the
   * same object until the move's delay changes.
   */
  of(id: string): PendingMove | undefined {
    return CAUSES.map((cause) => this.#byCause.get(cause)?.get(id)).find((move) => move !== undefined);
  }
}
