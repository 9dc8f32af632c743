import { isOneOf } from "../../../runtime/lib/one_of.ts";
import { allDone } from "../../../runtime/lib/async.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { retry } from "../../../runtime/lib/retry.ts";
import type { WorkloadContext } from "../context.ts";
import { givenLabels } from "../labels.ts";
import { endRun } from "../interruptions.ts";
import { MOVED, stopWorkload } from "../stopper.ts";
import type { Hold, Successor, Workload } from "../workload.ts";
import { usersOfAny, volumesOf } from "../workload_volumes.ts";

/**
 * Delay before retrying the write which records that a workload was handed over to another node, in
 * milliseconds.
 */
const STORE_AGAIN_MS = 1_000;
/** Codes of errors after which it is unknown whether a write was applied. */
const UNANSWERED: readonly RuntimeError["code"][] = ["unavailable", "timeout", "canceled"];

export interface HoldOptions extends Successor, Partial<Pick<Hold, "volumes" | "incarnation">> {
  /**
   * Ids of the other workloads that share volumes with the moving workload, and so must be stopped with it.
   */
  companionIds?: readonly string[];
  leaseMs: number;
}

/**
 * Stops the processes of a moving workload and of the workloads that share its volumes, so that the new node
 * can copy the last changes of the volumes. This state is called a hold. If its lease is not renewed within
 * `leaseMs`, the workloads restart here, regardless of their restart policy.
 *
 * Returns the generation (instance number) for the new instance, which is unique to this hold. Throws
 * `precondition` if one of the workloads cannot be stopped for a move, or if another workload uses the
 * volumes.
 */
export async function holdWorkload(
  context: WorkloadContext,
  workload: Workload,
  { leaseMs, nodeId, generation, companionIds = [], volumes = [], incarnation }: HoldOptions,
): Promise<number> {
  const { id: leaderId, record } = workload;
  const groupMembers = companionIds.flatMap((id) => context.workloads.get(id) ?? []).filter(({ record }) =>
    record.outcome === undefined
  );
  const members = [...groupMembers, workload];
  for (const { id, spec, hold, record } of members) {
    if (hold !== undefined) throw refusal(id, "another node is taking it over");
    // Reject the move if the workload has yet to restart after an earlier, abandoned move. Its restarted
    // instance could get the same generation number as the new instance on the other node. Make an exception
    // for mirrored volumes, which must be able to leave even if a failed disk prevents the restart.
    if (record.isHeld && !context.options.volumes.areMirrored(spec.mounts)) {
      throw refusal(id, "it is starting again after another move");
    }
  }
  const other = usersOfAny(context, volumes).find((each) => !members.includes(each));
  if (other !== undefined) throw refusal(leaderId, `workload "${other.id}" uses its volumes too`);
  const successor = { nodeId, generation: Math.max(generation, record.generation + (record.isHeld ? 2 : 1)) };
  for (const each of members) each.hold = { ...successor, leaderId, volumes, incarnation, cancel() {} };
  const end = (member: Workload, { hold } = member) =>
    context.queue.run(member.id, async () => {
      const isServing = isOneOf(member.phase, ["running", "sleeping", "backing-off"]);
      if (hold === undefined || member.hold !== hold || !isServing) {
        throw refusal(member.id, `it is ${member.phase}`);
      }
      await context.options.ballast?.makeSpace("removal");
      await endRun(context, member, { reason: "the rest of its data is being moved" });
    });
  try {
    // Stop the other workloads that share the volumes first, because they may depend on the moving workload.
    await allDone(groupMembers.map((each) => end(each)));
    await end(workload);
    renewHold(context, workload, { ...successor, leaseMs });
  } catch (error) {
    releaseHold(context, leaderId, successor);
    throw error;
  }
  return successor.generation;
}

/**
 * Whether a workload was stopped for a move, and has since neither run nor begun to be removed. This state
 * survives an agent restart.
 */
export function awaitsSuccessor({ record, phase }: Workload): boolean {
  return record.isHeld === true && record.isMoving === true && phase === "backing-off";
}

/**
 * Renews the lease that keeps a moving workload stopped while another node copies its volumes. Throws
 * `precondition` if that lease has already ended.
 */
export function renewHold(
  context: WorkloadContext,
  workload: Workload,
  { leaseMs, ...successor }: Successor & { leaseMs: number },
): void {
  const members = heldFor(context, workload.id, successor);
  if (!members.includes(workload)) throw refusal(workload.id, "its node has canceled the move");
  // Give each of the workloads that are stopped for the move its own lease timer. Removing a workload cancels
  // its timer, and the others must still restart when the lease expires.
  for (const { hold } of members) {
    hold!.cancel();
    hold!.cancel = context.options.setTimer(() => releaseHold(context, workload.id, successor), leaseMs);
  }
}

/**
 * Cancels a move on the source node, and restarts the workload and the workloads that share its volumes. Does
 * nothing unless they were stopped for a move to the new instance `successor`.
 */
export function releaseHold(context: WorkloadContext, leaderId: string, successor: Successor): void {
  for (const workload of heldFor(context, leaderId, successor)) {
    if (workload.hold!.isEnding) continue;
    dropHold(workload);
    context.background("cannot restart a workload after its move was canceled", workload.id, () => {
      return context.queue.run(workload.id, () => context.resume(workload));
    });
  }
}

/**
 * Hands a workload that was stopped for a move over to its new instance on another node, together with its
 * volumes. That node can then become the volumes' owner. After one durable write, this node never starts the
 * workload again. The other workloads that share the volumes are removed here. Returns false if the workload
 * stays on this node.
 */
export function giveWorkload(
  context: WorkloadContext,
  workload: Workload,
  successor: Successor,
): Promise<boolean> {
  const { id } = workload;
  return context.queue.run(id, async () => {
    if (workload.record.givenTo !== undefined) return workload.record.givenTo === successor.nodeId;
    const members = heldFor(context, id, successor);
    const isHeld = members.includes(workload) &&
      members.every(({ record, phase }) => record.isHeld === true && phase === "backing-off");
    if (!isHeld) return false;
    const holds = members.map(({ hold }) => hold!);
    const { volumes } = workload.hold!;
    // The workloads were stopped for the move, and would normally restart here if the move timed out. From
    // now on they must stay stopped even then, because they would write to volumes that are being handed
    // over.
    for (const hold of holds) hold.isEnding = true;
    try {
      const groupVolumes = [...new Set([...await volumesOf(context, workload), ...volumes])];
      await context.options.ballast?.makeSpace("removal");
      await context.options.volumes.handover.release(groupVolumes);
      const labels = givenLabels(successor.nodeId, groupVolumes);
      await storeUntilAnswered(context, () => context.options.engine.setLabels(id, labels));
      workload.record = { ...workload.record, givenTo: successor.nodeId, groupVolumes, isStopping: true };
    } catch (error) {
      for (const hold of holds) hold.isEnding = false;
      releaseHold(context, id, successor);
      throw error;
    }
    // Stop the moved workloads in the background. Each stop is queued behind the current operation, so
    // awaiting it here would deadlock.
    for (const each of members) {
      dropHold(each);
      context.background(
        "cannot remove the old container of a workload that has moved, will retry",
        each.id,
        () => stopWorkload(context, each, { replaced: MOVED }),
      );
    }
    return true;
  });
}

/**
 * Retries a write until containerd confirms or rejects it. If the result stayed unknown, this agent and a
 * restarted agent could disagree about whether a moving workload was handed over to its new node.
 */
async function storeUntilAnswered(context: WorkloadContext, write: () => Promise<void>): Promise<void> {
  await retry(write, {
    isRetryable: (error) =>
      error instanceof RuntimeError && UNANSWERED.includes(error.code) && !context.closing.signal.aborted,
    pause: () => context.pause(STORE_AGAIN_MS),
  });
}

/**
 * Returns all workloads that were stopped for the move of the workload `leaderId`, including that workload.
 */
function heldFor(context: WorkloadContext, leaderId: string, { nodeId, generation }: Successor): Workload[] {
  return [...context.workloads.values()].filter(({ hold }) =>
    hold?.leaderId === leaderId && hold.nodeId === nodeId && hold.generation === generation
  );
}

function dropHold(workload: Workload): void {
  workload.hold?.cancel();
  workload.hold = undefined;
}

function refusal(id: string, reason: string): RuntimeError {
  return cannot(`hand over workload "${id}"`, "precondition", reason);
}
