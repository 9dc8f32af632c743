import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ExecStartError, isCommandError } from "../../runtime/io/exec_error.ts";
import { isDiskFull, reasonOf, RuntimeError, type RuntimeErrorCode } from "../../runtime/lib/errors.ts";
import { MAX_WORKLOADS } from "../spec/limits.ts";

/**
 * How long a node remembers that it failed to start a workload, if no further attempt follows, in
 * milliseconds. This is longer than the longest backoff between attempts.
 */
export const FAILURE_MS = 600_000;
/**
 * Codes of the errors that may be specific to this node. Other codes mean that the request is at fault, or
 * that this node is slow or cut off.
 */
const OF_NODE: readonly RuntimeErrorCode[] = ["failed", "precondition", "exhausted", "denied"];

/** The consecutive failures to start a workload on this node. */
export interface StartFailure {
  /** The spawn request that failed, with `workloadId` set. */
  request: VmSpawnRequest;
  count: number;
  /**
   * Set if the start was part of a failover, in which this node took over the workload's volumes from a
   * failed node.
   */
  takeover?: { lostNodeId: string; generation: number; createdAtMs?: number; restarts?: number };
  /** The reason for the latest failure. `atMs` is its time on the monotonic clock, in milliseconds. */
  reason: string;
  atMs: number;
}

/**
 * Counts the failed starts that this node may have caused. A process that starts and then exits does not
 * count.
 */
export class StartFailures {
  readonly #failures = new Map<string, StartFailure>();

  /**
   * Records that this node has refused the workload `id` or could not start it. Ignores jobs, and errors that
   * would occur on any node.
   */
  add(
    id: string,
    { request, error, takeover }: Pick<StartFailure, "request" | "takeover"> & { error: unknown },
  ): void {
    if (request.job !== undefined || !isOfNode(error)) return;
    if (this.list().length >= MAX_WORKLOADS && !this.has(id)) return;
    const known = this.#failures.get(id);
    // If this workload's previous start failed during a failover, keep the spawn request from that attempt.
    // The new request may come from a placement query, which omits commands and secrets, and so cannot be
    // used to start the workload on another node.
    const start = known?.takeover && !takeover
      ? known
      : { request: { ...request, workloadId: id }, takeover };
    this.#failures.set(id, {
      ...start,
      count: (known?.count ?? 0) + 1,
      reason: reasonOf(error),
      atMs: performance.now(),
    });
  }

  has(id: string): boolean {
    return this.#failures.has(id);
  }

  forget(id: string): void {
    this.#failures.delete(id);
  }

  list(): StartFailure[] {
    for (const [id, { atMs }] of this.#failures) if (performance.now() - atMs > FAILURE_MS) this.forget(id);
    return [...this.#failures.values()];
  }
}

function isOfNode(error: unknown): boolean {
  // Do not blame this node for a bad command or a full disk. A full volume would be just as full on another
  // node. And if the node's own disk is full, it hands its volumes to other nodes anyway.
  if (error instanceof ExecStartError || isCommandError(error) || isDiskFull(error)) return false;
  return OF_NODE.includes(error instanceof RuntimeError ? error.code : "failed");
}
