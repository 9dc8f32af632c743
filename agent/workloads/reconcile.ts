import type { ContainerInfo } from "../../runtime/engine.ts";
import { decodeLabels, type LabelCipher, pinImage, type WorkloadRecord } from "./labels.ts";
import type { Outcome } from "../spec/restart_policy.ts";

/** The agent's view of a workload. */
export interface KnownState {
  id: string;
  phase: Phase;
  /** Process id of the workload's latest known process, or 0 if it has had none. */
  pid: number;
  address?: string;
  /** Whether an operation on the workload is in progress. The reconciliation then skips the workload. */
  isBusy: boolean;
}

/** Phase of a workload's lifecycle. */
export type Phase =
  | "starting"
  | "running"
  | "sleeping"
  | "paused"
  | "backing-off"
  | "stopped"
  | "stopping"
  | Outcome;

/** Action that corrects a difference between containerd and the agent's view. */
export type Action =
  /** The container runs: adopt it, or update its known state. */
  | { kind: "run"; container: ContainerInfo; record: WorkloadRecord }
  /** The container does not run: apply its restart policy. */
  | { kind: "ended"; container: ContainerInfo; record: WorkloadRecord }
  /** The container is a paused sandbox: adopt it, and do not let it run. */
  | { kind: "pause"; container: ContainerInfo; record: WorkloadRecord }
  /** A requested stop of the container was not completed, and must be continued. */
  | { kind: "stop"; container: ContainerInfo; record: WorkloadRecord }
  /** The agent stopped while the workload was moving to this node: ask the former node whether it has handed the workload over. */
  | { kind: "decide"; container: ContainerInfo; record: WorkloadRecord }
  /** An interrupted spawn left the container: remove it. */
  | { kind: "remove"; id: string }
  /** The container no longer exists: remove the workload. */
  | { kind: "forget"; id: string }
  /** The labels of a workload's container are malformed: log it and leave the container unchanged. */
  | { kind: "report"; id: string; reason: string };

/**
 * Compares containerd's containers with the agent's view. Returns the actions that correct the differences. Ignores containers of
 * other programs.
 */
export function reconcile(
  containers: readonly ContainerInfo[],
  beliefs: readonly KnownState[],
  cipher: Pick<LabelCipher, "unseal">,
): Action[] {
  const known = new Map(beliefs.map((belief) => [belief.id, belief]));
  const seen = new Set(containers.map((container) => container.id));
  const actions = containers.flatMap((container) => decide(container, known.get(container.id), cipher) ?? []);
  for (const { id, isBusy } of beliefs) {
    if (!seen.has(id) && !isBusy) actions.push({ kind: "forget", id });
  }
  return actions;
}

function decide(
  container: ContainerInfo,
  belief: KnownState | undefined,
  cipher: Pick<LabelCipher, "unseal">,
): Action | undefined {
  if (belief?.isBusy) return undefined;
  const { id } = container;
  const decoded = decodeLabels(container.labels, cipher);
  if (decoded === undefined) return undefined;
  if (decoded instanceof Error) return { kind: "report", id, reason: decoded.message };
  const record = { ...decoded, request: pinImage(decoded.request, container) };
  if (record.isStopping || belief?.phase === "stopping") return { kind: "stop", container, record };
  if (record.takenFrom !== undefined) {
    return belief === undefined ? { kind: "decide", container, record } : undefined;
  }
  if (!record.isComplete) return { kind: "remove", id };
  if (belief?.phase === "paused") return undefined;
  // A sandbox that was resumed before a reboot returns to its pause, so that its files are not lost.
  const hasRebooted = record.pause !== undefined && container.status === "no-task" && !record.outcome;
  if (belief === undefined && (record.pause === "paused" || hasRebooted)) {
    return { kind: "pause", container, record };
  }
  if (container.status === "running" || container.status === "paused") {
    const isKnown = belief?.phase === "running" && belief.pid === container.pid &&
      belief.address === container.address;
    return isKnown ? undefined : { kind: "run", container, record };
  }
  const isSettled = record.outcome !== undefined && container.status === "no-task";
  if (isSettled && belief?.phase === record.outcome) return undefined;
  return belief?.phase === "backing-off" || belief?.phase === "sleeping" || belief?.phase === "stopped"
    ? undefined
    : { kind: "ended", container, record };
}
