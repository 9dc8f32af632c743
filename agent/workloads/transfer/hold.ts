import { RuntimeError } from "../../../runtime/errors.ts";
import type { WorkloadContext } from "../context.ts";
import { givenLabels } from "../labels.ts";
import { endRun } from "../manual_restart.ts";
import { stopWorkload } from "../stopper.ts";
import type { Workload } from "../workload.ts";
import { volumesOf } from "./moved_volumes.ts";
import type { Hold, Successor } from "./successor.ts";

/** Retry delay for the write that stores a workload's handover, in milliseconds. */
const STORE_AGAIN_MS = 1_000;
/** Codes of errors after which it is unknown whether a write was applied. */
const UNANSWERED: readonly RuntimeError["code"][] = ["unavailable", "timeout", "canceled"];

/**
 * Stops a workload's process, so that its successor on another node can copy the latest changes of the volumes. The process starts
 * again, regardless of the restart policy, if the lease is not renewed within `leaseMs`. Returns the successor's generation, which
 * is unique to this hold. Throws `precondition` if the workload cannot be held.
 */
export async function holdWorkload(
  context: WorkloadContext,
  workload: Workload,
  { leaseMs, nodeId, generation }: Successor & { leaseMs: number },
): Promise<number> {
  const { id, record } = workload;
  if (workload.hold !== undefined) throw refusal(id, "another node is taking it over");
  // The restart after an earlier hold is still pending. It would get the same generation as the successor.
  if (record.isHeld) throw refusal(id, "it is starting again after another move");
  const hold: Hold = { nodeId, generation: Math.max(generation, record.generation + 1), cancel() {} };
  workload.hold = hold;
  try {
    await context.queue.run(id, async () => {
      const isServing = ["running", "sleeping", "backing-off"].includes(workload.phase);
      if (workload.hold !== hold || !isServing) throw refusal(id, `it is ${workload.phase}`);
      await context.options.ballast?.makeRoom("removal");
      await endRun(context, workload, { reason: "the rest of its data is being moved" });
    });
  } catch (error) {
    releaseWorkload(context, workload, hold);
    throw error;
  }
  renewHold(context, workload, { ...hold, leaseMs });
  return hold.generation;
}

/** Renews the lease of a hold. Throws `precondition` if the hold has ended. */
export function renewHold(
  context: WorkloadContext,
  workload: Workload,
  { leaseMs, ...successor }: Successor & { leaseMs: number },
): void {
  if (!isHeldFor(workload, successor)) throw refusal(workload.id, "its node has taken it back");
  const hold = workload.hold!;
  hold.cancel();
  hold.cancel = context.options.setTimer(() => releaseWorkload(context, workload, hold), leaseMs);
}

/** Releases a hold, so that the workload starts again. Does nothing if the workload is not held for this successor. */
export function releaseWorkload(context: WorkloadContext, workload: Workload, successor: Successor): void {
  if (!isHeldFor(workload, successor)) return;
  dropHold(workload);
  context.background("cannot start a workload that was not moved", workload.id, () => {
    return context.queue.run(workload.id, () => context.resume(workload));
  });
}

/**
 * Releases a held workload and its volumes for its successor, which can then begin their next epoch. After one durable write, this node
 * never starts the workload again. Returns false if the workload stays on this node.
 */
export function giveWorkload(
  context: WorkloadContext,
  workload: Workload,
  successor: Successor,
): Promise<boolean> {
  const { id } = workload;
  return context.queue.run(id, async () => {
    if (workload.record.givenTo !== undefined) return workload.record.givenTo === successor.nodeId;
    const isHeld = isHeldFor(workload, successor) && workload.record.isHeld === true;
    if (!isHeld || workload.phase !== "backing-off") return false;
    await context.options.ballast?.makeRoom("removal");
    await context.options.volumes?.handover.release(await volumesOf(context, workload));
    await storeSurely(context, () => context.options.engine.setLabels(id, givenLabels(successor.nodeId)));
    dropHold(workload);
    workload.record = { ...workload.record, givenTo: successor.nodeId, isStopping: true };
    // The stop is queued behind this operation, so it must not be awaited here.
    context.background(
      "cannot remove a workload that has moved yet",
      id,
      () => stopWorkload(context, workload),
    );
    return true;
  });
}

/**
 * Retries a write until containerd confirms or rejects it. If the result stayed unknown, this agent and a restarted one could
 * disagree about whether the workload was handed over.
 */
async function storeSurely(context: WorkloadContext, write: () => Promise<void>): Promise<void> {
  for (;;) {
    try {
      return await write();
    } catch (error) {
      const isAnswered = !(error instanceof RuntimeError) || !UNANSWERED.includes(error.code);
      if (isAnswered || context.closing.signal.aborted) throw error;
      await context.pause(STORE_AGAIN_MS);
    }
  }
}

function isHeldFor({ hold }: Workload, { nodeId, generation }: Successor): boolean {
  return hold?.nodeId === nodeId && hold.generation === generation;
}

function dropHold(workload: Workload): void {
  workload.hold?.cancel();
  workload.hold = undefined;
}

function refusal(id: string, reason: string): RuntimeError {
  return new RuntimeError("precondition", `Cannot hold workload "${id}": ${reason}`);
}
