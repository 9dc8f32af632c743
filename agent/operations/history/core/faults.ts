import type { WorkloadState } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { hasReason } from "../../../spec/state_reasons.ts";
import { type Absence, type ObservedReplica, withoutSecrets } from "./observation.ts";

/** Something that is wrong with a replica now, or has gone wrong since it was last observed. */
export interface Fault {
  kind: "crash" | "unhealthy" | "stalled" | Absence["kind"];
  id: string;
  node: string;
  state: WorkloadState;
  /** Milliseconds since the epoch. */
  sinceMs: number;
  /** How often it has happened since the last observation. */
  count: number;
  reason: string;
  /** Set if this node has not seen it begin. An absence has then begun at `sinceMs` or later, anything else at that time or earlier. */
  isUnseen?: boolean;
  /** See {@linkcode Absence.isProxied}. */
  isProxied?: boolean;
}

/** What is remembered of a replica from one observation to the next. */
export interface Memory {
  node: string;
  generation: bigint;
  crashes: number;
  /** Kind of its fault then, and its number of restarts; empty if it had none. */
  fault: string;
}

/** Returns the fault of a replica, if it has one, and what to remember of it. */
export function examine(
  { id, instance }: ObservedReplica,
  { before, nowMs }: { before: Memory | undefined; nowMs: number },
): { fault?: Fault; memory?: Memory } {
  if (instance === undefined) return {};
  const { node, state, absence, stall } = instance;
  const known = before?.node === node ? before : undefined;
  // When an update removes a replica that has failed over, the instance on its dead node is the only one again.
  if ((absence ?? stall) !== undefined && before !== known && state.generation < before!.generation) {
    return { memory: before };
  }
  // A replica that has ended for good loses nothing with its node.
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
  // A change of the status counts too, because the Go original publishes no number of crashes.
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

/** A check that has never passed since the deploy keeps no requests away, and `apps` reports it anyway. */
function isUnhealthy(state: WorkloadState): boolean {
  const { status, health, exitReason, sourceRequest } = state;
  if (sourceRequest?.replica?.healthIsOptional) return false;
  if (status === "failed") return exitReason === "unhealthy";
  return status === "running"
    ? health === "unhealthy"
    : status === "backing-off" && hasReason(state, "exited") && exitReason === "unhealthy";
}

function crashReason({ exitReason, exitCode, reason }: WorkloadState): string {
  return withoutSecrets(
    exitReason || (exitCode === undefined ? reason.replace(/^ended: /, "") : `exit code ${exitCode}`),
  );
}
