import type { ContainerInfo } from "../../../runtime/engine.ts";
import { backoffMs } from "../../../runtime/lib/backoff.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { untilAborted } from "../../../runtime/lib/async.ts";
import { retry } from "../../../runtime/lib/retry.ts";
import { exclusiveShares } from "../../spec/shares.ts";
import type { WorkloadContext } from "../context.ts";
import { encodeLabels, pinImage } from "../labels.ts";
import { stopWorkload } from "../stopper.ts";
import type { Workload } from "../workload.ts";
import { volumesOf } from "../workload_volumes.ts";

/** Timeout for the first successful health check after a move, in milliseconds. */
const MAX_HEALTH_WAIT_MS = 600_000;
/** Poll interval for the result of the health check, in milliseconds. */
const HEALTH_POLL_MS = 100;
/** Minimum run time after which a workload without a health check counts as healthy, in milliseconds. */
const UP_MS = 500;
/**
 * How often this node asks a workload's former node for the outcome of a move before it stops its own
 * instance, and the delay between the calls in milliseconds.
 */
const [ASK_TIMES, ASK_AGAIN_MS] = [2, 1_000];
/** Maximum grace period for stopping this node's instance while the outcome of the move is unknown, in milliseconds. */
const UNDECIDED_GRACE_MS = 3_000;
/**
 * Maximum backoff between the calls that ask a workload's former node for the outcome of a move, in
 * milliseconds.
 */
const ASK_MAX_MS = 30_000;

/** Thrown if the outcome of a move is unknown, because the workload's former node does not respond. */
export class UndecidedMove extends RuntimeError {}

/**
 * Completes a move on the new node, after the old instance has been stopped. Waits until the workload is
 * healthy, then takes ownership of it from the former node. The workload receives no requests before that.
 *
 * With `needsOthers`, does not wait for health. The workload may then depend on other workloads, which start
 * or can reach it only after the move is complete.
 *
 * Throws if the former node keeps the workload. Throws {@linkcode UndecidedMove} if the former node does not
 * respond; {@linkcode decideLater} then completes or reverts the move in the background.
 */
export async function completeMove(
  context: WorkloadContext,
  workload: Workload,
  { container, needsOthers, signal }: {
    container: ContainerInfo;
    needsOthers?: boolean;
    signal: AbortSignal;
  },
): Promise<void> {
  const request = pinImage(workload.record.request, container);
  workload.run(container, { ...workload.record, request, startedAtMs: context.options.nowMs() });
  if (!needsOthers) await requireUp(context, workload, signal);
  signal.throwIfAborted();
  // From here on, the move cannot be canceled through `signal`. Its outcome depends only on the workload's
  // former node, and on the nodes that vote on who owns the volumes.
  let isGiven: boolean;
  try {
    isGiven = await isGivenWithRetries(context, workload);
    if (isGiven) await complete(context, workload);
  } catch (cause) {
    decideLater(context, workload);
    throw new UndecidedMove("unavailable", reasonOf(cause), { action: "complete the move yet", cause });
  }
  if (!isGiven) throw refusal(workload, "its former node has canceled the move");
  await context.syncRoutes();
}

/**
 * Completes or reverts a move in the background after the former node did not respond. Stops this node's instance, and asks the former
 * node with exponential backoff whether it has handed the workload over. Depending on the answer, starts the instance again or removes
 * it.
 */
export function decideLater(context: WorkloadContext, workload: Workload): void {
  const { id, record } = workload;
  const { engine } = context.options;
  workload.isUndecided = true;
  context.background(
    "cannot stop the container of a workload whose move to this node is not confirmed",
    id,
    () =>
      context.queue.run(id, async () => {
        if (workload.phase === "stopping") return;
        workload.enter(
          "backing-off",
          `waits for node "${record.takenFrom}" to confirm the move`,
        );
        // Stop the instance on this node with only a short grace period. The node that the workload is moving
        // from may restart its own instance, and the two must not run at the same time.
        const graceMs = Math.min(workload.spec.stopGraceMs, UNDECIDED_GRACE_MS);
        await engine.end(id, { graceMs, signal: context.closing.signal });
      }),
  );
  context.background("cannot determine whether a move has completed", id, () => decide(context, workload, 0));
}

/** A workload's move to this node, of which it is not yet known whether it has succeeded. */
export interface IncomingMove {
  /** Id of the workload. */
  id: string;
  /** Id of the node that the workload is moving from. */
  from: string;
  /** Names of the volumes that move with the workload. */
  volumes: string[];
}

/**
 * Returns the moves from these nodes to this node whose outcome is still unknown. First waits for moves in
 * progress, which end within seconds if their source node is unresponsive.
 */
export async function undecidedMoves(
  context: WorkloadContext,
  { nodeIds, signal }: { nodeIds: readonly string[]; signal: AbortSignal },
): Promise<IncomingMove[]> {
  const moves: IncomingMove[] = [];
  for (const workload of [...context.workloads.values()]) {
    const { id, record: { takenFrom: from } } = workload;
    if (from === undefined || !nodeIds.includes(from)) continue;
    await context.queue.run(id, () => Promise.resolve(), { signal });
    if (workload.stopping !== undefined) await untilAborted(workload.stopping, signal);
    else if (workload.isUndecided) moves.push({ id, from, volumes: await volumesOf(context, workload) });
  }
  return moves;
}

/**
 * Immediately completes or reverts a move of this workload whose outcome is not known yet, instead of waiting
 * for the next retry. Throws `unavailable` if the outcome is still unknown.
 */
export async function decideNow(context: WorkloadContext, workload: Workload): Promise<void> {
  await decide(context, workload, 0);
  if (workload.stopping !== undefined) return await workload.stopping;
  if (workload.record.takenFrom === undefined) return;
  throw cannot(`run workload "${workload.id}" yet`, "unavailable", `it ${workload.reason}`);
}

async function decide(context: WorkloadContext, workload: Workload, failures: number): Promise<void> {
  const { id } = workload;
  try {
    await context.queue.run(id, async () => {
      if (workload.phase === "stopping" || workload.record.takenFrom === undefined) return;
      if (await isGiven(context, workload)) {
        await complete(context, workload);
        await context.resume(workload);
      } else {
        // Stop the workload in the background. The stop is queued behind the current operation on this
        // workload, so awaiting it here would deadlock.
        context.background(
          "cannot remove the container of a canceled move, will retry",
          id,
          () => stopWorkload(context, workload, { graceMs: 0 }),
        );
      }
    });
  } catch (error) {
    if (context.closing.signal.aborted || workload.phase === "stopping") return;
    workload.enter(workload.phase, `waits for its former node to confirm the move: ${reasonOf(error)}`);
    const delayMs = backoffMs(failures, { firstMs: ASK_AGAIN_MS, maxMs: ASK_MAX_MS });
    workload.setTimer(context.options.setTimer(() => {
      context.background(
        "cannot determine whether a move has completed",
        id,
        () => decide(context, workload, failures + 1),
      );
    }, delayMs));
  }
}

/**
 * Makes this node the owner of a workload that was moved here, after this node has taken ownership of the
 * workload's volumes. Idempotent.
 */
async function complete(context: WorkloadContext, workload: Workload): Promise<void> {
  const { engine, volumes } = context.options;
  const { id, record } = workload;
  if (record.takenFrom === undefined) return;
  await volumes.requireCurrent(workload.spec.mounts, context.closing.signal);
  // The workload is in the phase "backing-off" if `decideLater` stopped it while the outcome of its move was
  // unknown. Store in its record that it must start again regardless of its restart policy, even if the agent
  // restarts first.
  const isHeld = workload.phase === "backing-off";
  const own = { ...record, takenFrom: undefined, groupVolumes: undefined, isComplete: true, isHeld };
  await engine.setLabels(id, encodeLabels(own, context.options.labelCipher));
  workload.record = own;
  workload.enter(workload.phase, workload.reason);
}

async function isGivenWithRetries(context: WorkloadContext, workload: Workload): Promise<boolean> {
  return await retry(() => isGiven(context, workload), {
    isRetryable: () => !context.closing.signal.aborted,
    maxAttempts: ASK_TIMES,
    pause: () => context.pause(ASK_AGAIN_MS),
  });
}

/**
 * Takes ownership of a moving workload's volumes, if the former node has released them or is no longer their
 * owner. Returns whether this node now owns them. Throws if the former node does not respond, or the nodes
 * that vote on the volumes' ownership do not.
 */
async function isGiven(context: WorkloadContext, workload: Workload): Promise<boolean> {
  const { handover } = context.options.volumes;
  const { id, record: { takenFrom, generation } } = workload;
  if (takenFrom === undefined) return true;
  const names = await volumesOf(context, workload);
  if (await handover.areOwn(names)) return true;
  workload.isUndecided = true;
  const isReleased = await context.transfers().isGiven(takenFrom, { id, generation }).catch(async (error) => {
    // The node from which the workload is moving does not respond, and may be dead. Rather than keep the
    // workload down, proceed as in a failover if it has no volumes, or if a majority has already decided who
    // owns them. A workload that writes to a network share waits for `node lost` instead, because the old
    // node may restart its own instance.
    const mayOverlap = exclusiveShares(workload.record.request).length > 0 &&
      context.transfers().isMember(takenFrom);
    if (names.length === 0 ? !mayOverlap : await handover.areDecided(names, takenFrom)) return true;
    throw error;
  });
  // Take ownership of the volumes if the workload's previous node confirms that it has handed the workload
  // over.
  const isAccepted = isReleased && (await handover.accept(names, takenFrom)).length === names.length;
  const isHeld = isAccepted || await handover.areOwn(names);
  workload.isUndecided = false;
  return isHeld;
}

/**
 * Waits until the workload is healthy or, if its health check is absent or optional, has run for {@linkcode
 * UP_MS}. Throws if the workload is unhealthy or exits, and on timeout.
 */
async function requireUp(context: WorkloadContext, workload: Workload, signal: AbortSignal): Promise<void> {
  const { engine, steadyMs } = context.options;
  const endMs = steadyMs() + MAX_HEALTH_WAIT_MS;
  const needsHealth = !workload.healthIsOptional;
  if (workload.health === undefined || !needsHealth) await context.pause(UP_MS);
  while (needsHealth && workload.health !== undefined && workload.health.status !== "healthy") {
    signal.throwIfAborted();
    const { status, reason } = workload.health;
    if (status === "unhealthy") throw refusal(workload, `it is unhealthy: ${reason}`);
    if (steadyMs() > endMs) throw refusal(workload, "no health check has passed in time");
    await context.pause(HEALTH_POLL_MS);
  }
  const { status, exitCode } = await engine.get(workload.id);
  if (status !== "running") throw refusal(workload, `its process stopped with exit code ${exitCode}`);
}

function refusal({ id }: Workload, reason: string): RuntimeError {
  return cannot(`run workload "${id}" on this node`, "precondition", reason);
}
