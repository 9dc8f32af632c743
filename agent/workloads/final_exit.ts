/**
 * A replica without a restart policy is not restarted after its program exits, as in Compose. It does start
 * again if anything else has ended its process. See docs/reference/workloads.md.
 *
 * @module
 */

import { OOM_REASONS } from "../spec/resources.ts";
import type { WorkloadContext } from "./context.ts";
import { requestLabels } from "./labels.ts";
import type { Workload } from "./workload.ts";

/** Exit code of a process that was killed by SIGKILL. */
export const EXIT_KILLED = 137;

/**
 * Reports whether a workload is a replica without a restart policy that must not run again after this exit.
 * Returns undefined if that depends on the application's rollout, which the agent does not know yet.
 */
export async function isFinalExit(
  context: WorkloadContext,
  workload: Workload,
  exitCode: number,
): Promise<boolean | undefined> {
  const { restart, replica } = workload.record.request;
  if (restart !== "" || replica === undefined) return false;
  // The rollout fails instead, however the process has ended. The replica may be a database migration.
  const isRollingOut = context.options.later.apps?.isRollingOut(workload.id, replica);
  if (isRollingOut) return true;
  return (replica.exitIsFinal && await isOwnExit(context, workload, exitCode)) || isRollingOut;
}

/** Reports whether a workload's program has ended by itself, and not because of its node. */
async function isOwnExit(context: WorkloadContext, workload: Workload, exitCode: number): Promise<boolean> {
  if (context.isShuttingDown) return false;
  // The watchdog kills one process after the other, so the program may first exit with any code.
  if (await context.options.engine.wasFenced(workload.id)) return false;
  return exitCode !== EXIT_KILLED || !await wasKilledByNode(context, workload);
}

/**
 * Reports whether the node has sent the SIGKILL that ended a workload's process: because the node's memory was
 * full, or the container's shim died.
 */
async function wasKilledByNode({ options }: WorkloadContext, { id, oomReason }: Workload): Promise<boolean> {
  if (oomReason !== undefined) return oomReason === OOM_REASONS.node;
  // The task of an exited program stays until the agent deletes it. Only a dead shim takes the task along.
  const container = await options.engine.get(id).catch(() => undefined); // the call fails if containerd is unreachable
  return container?.status === "no-task";
}

/** Makes the next exit of a replica's program final. The replica keeps running. */
export function makeExitFinal({ queue, options }: WorkloadContext, workload: Workload): Promise<void> {
  return queue.run(workload.id, async () => {
    const { isComplete, request } = workload.record;
    if (!isComplete || workload.phase === "stopping" || request.replica?.exitIsFinal !== false) return;
    workload.makeExitFinal();
    await options.engine.setLabels(workload.id, requestLabels(workload.record.request, options.labelCipher));
  });
}
