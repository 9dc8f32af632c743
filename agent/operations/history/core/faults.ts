import type { WorkloadState } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { exitText, hasReason } from "../../../spec/state_reasons.ts";
import { type Absence, type ObservedReplica, withoutSecrets } from "./observation.ts";

/** Something that is wrong with a replica now, or has gone wrong since it was last observed. */
export interface Fault {
  kind: "crash" | "unhealthy" | "stalled" | Absence["kind"];
  id: string;
  node: string;
  state: WorkloadState;
  /** Start of the fault, in milliseconds since the Unix epoch. */
  sinceMs: number;
  /** How many times the fault has occurred since the last observation. */
  count: number;
  reason: string;
  /**
   * Set if this node did not see the fault begin, so that `sinceMs` is only a bound. If the fault is that the
   * replica's node is down, it began at or after `sinceMs`. Any other fault began at or before `sinceMs`.
   */
  isUnseen?: boolean;
  /** Set if the node's proxy keeps serving the replica while the agent is down. */
  isProxied?: boolean;
}

/** What the incident history remembers about a replica from one observation to the next. */
export interface Memory {
  node: string;
  generation: bigint;
  crashes: number;
  /**
   * The kind of the replica's fault and its restart count at the last observation, as one string. Empty if
   * the replica had no fault.
   */
  fault: string;
}

/** Returns a replica's current fault, if any, and the data to remember for the next observation. */
export function examine(
  { id, instance }: ObservedReplica,
  { before, nowMs }: { before: Memory | undefined; nowMs: number },
): { fault?: Fault; memory?: Memory } {
  if (instance === undefined) return {};
  const { node, state, absence, stall } = instance;
  const known = before?.node === node ? before : undefined;
  // Ignore an outdated instance of the replica on a dead or stalled node, from which the replica has already
  // failed over. That instance shows up again when an update removes the newer instance, and must not count
  // as a new fault.
  if ((absence ?? stall) !== undefined && before !== known && state.generation < before!.generation) {
    return { memory: before };
  }
  // A replica that has already failed permanently is not affected by the loss of its node.
  if (absence !== undefined && state.status !== "failed") {
    return { fault: { id, node, state, ...absence, count: 0, reason: "" }, memory: known };
  }
  if (stall !== undefined) {
    const memory = { node, generation: state.generation, crashes: state.crashes, fault: "stalled" };
    const isNew = known?.fault !== memory.fault;
    const sinceMs = nowMs - (isNew ? state.stall?.waitedMs ?? 0 : 0);
    const found = { id, node, state, sinceMs, isUnseen: before === undefined };
    return { fault: { ...found, kind: "stalled", count: 0, reason: withoutSecrets(stall) }, memory };
  }
  const kind = hasCrashed(state) ? "crash" : isUnhealthy(state) ? "unhealthy" : undefined;
  const memory = {
    node,
    generation: state.generation,
    crashes: state.crashes,
    fault: kind === undefined ? "" : `${kind} ${state.restarts}`,
  };
  // Decide whether this is a new fault. A change of the status to a crashed one counts as a crash even if the
  // crash count has not grown, because nodes that run the original Go implementation of Hypercore publish no
  // such count.
  const isNew = known !== undefined && kind !== undefined && known.fault !== memory.fault;
  const crashes = Math.max(
    state.crashes - (known?.crashes ?? state.crashes),
    Number(isNew && kind === "crash"),
  );
  const found = { id, node, state, sinceMs: nowMs, isUnseen: known === undefined };
  if (kind === "crash" || crashes > 0) {
    return { fault: { ...found, kind: "crash", count: crashes, reason: crashReason(state) }, memory };
  }
  if (kind === undefined) return { memory };
  return {
    fault: { ...found, kind, count: Number(isNew), reason: withoutSecrets(state.healthReason) },
    memory,
  };
}

function hasCrashed(state: WorkloadState): boolean {
  const { status, exitReason } = state;
  if (exitReason === "unhealthy") return false;
  return status === "failed" || status === "backing-off" && hasReason(state, "exited");
}

/**
 * Returns whether a replica's health check is failing. Returns false if the check is still optional, because
 * it has never passed since the deployment. Such a check does not block requests, and `hypercore apps`
 * reports it anyway.
 */
function isUnhealthy(state: WorkloadState): boolean {
  const { status, health, exitReason, sourceRequest } = state;
  if (sourceRequest?.replica?.healthIsOptional) return false;
  if (status === "failed") return exitReason === "unhealthy";
  return status === "running"
    ? health === "unhealthy"
    : status === "backing-off" && hasReason(state, "exited") && exitReason === "unhealthy";
}

function crashReason(state: WorkloadState): string {
  const { exitReason, exitCode, reason } = state;
  const hasExited = exitCode !== undefined || hasReason(state, "exited");
  return withoutSecrets(exitReason || (hasExited ? exitText(exitCode) : reason));
}
