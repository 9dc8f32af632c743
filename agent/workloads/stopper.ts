import { EXPENDABLE_DISK_LABEL, KEEP_DISK_LABEL, KEPT_DISK_MS } from "../../runtime/engine.ts";
import { cannot, reasonOf, RuntimeError } from "../../runtime/lib/errors.ts";
import { planRestart } from "../spec/restart_policy.ts";
import { STATE_REASONS } from "../spec/state_reasons.ts";
import type { WorkloadContext } from "./context.ts";
import { stoppingLabels } from "./labels.ts";
import { isExposed } from "./routes.ts";
import { discardVolumes, removeVolumesOfRun, withdrawVolumes } from "./workload_volumes.ts";
import type { Workload } from "./workload.ts";

/** Why the old instance of a moved workload is stopped; see {@linkcode StopOptions.replaced}. */
export const MOVED = "it has moved to another node";

export interface StopOptions {
  /**
   * Time between stop signal and SIGKILL, in milliseconds; by default the workload's own grace period. It
   * also limits the wait for in-flight requests to finish before the stop.
   */
  graceMs?: number;
  /**
   * Set if the workload is stopped because another instance replaces it. Holds the message for the operator.
   * The container's writable layer is then kept for a day.
   */
  replaced?: string;
}

/**
 * Stops and removes a workload: withdraws its route, drains in-flight requests, removes the container, and flushes its mirrored
 * volumes. Concurrent calls share one stop. A failed stop is retried with exponential backoff, even after a restart of the agent.
 */
export function stopWorkload(
  context: WorkloadContext,
  workload: Workload,
  options: StopOptions = {},
): Promise<void> {
  // A restarted agent knows only from the record that it has handed the workload over.
  const replaced = options.replaced ?? (workload.record.givenTo === undefined ? undefined : MOVED);
  return workload.stopping ??= carryOut(context, workload, { ...options, replaced });
}

/** Returns the name of the snapshot that keeps the writable layer of a replaced instance. */
export function keptDiskName(id: string, generation: number | bigint): string {
  return `hypercore-kept-${id}-${generation}`;
}

async function carryOut(context: WorkloadContext, workload: Workload, options: StopOptions): Promise<void> {
  const { graceMs = workload.spec.stopGraceMs } = options;
  const { engine, ballast, volumes, log } = context.options;
  const { id } = workload;
  const address = isExposed(workload.spec) ? workload.routable.address : undefined;
  workload.setTimer(undefined);
  workload.hold?.cancel();
  workload.hold = undefined;
  // Keep the writable layer of an instance that another instance has replaced. Do not keep it if the workload
  // has a time to live, because such a workload must leave no files behind.
  const disk = options.replaced !== undefined && workload.record.request.ttlSeconds === 0
    ? keptDiskName(id, workload.record.generation)
    : undefined;
  // Only a move has a plan that warns of the files' loss. After a partition, nobody expects to lose them.
  const isExpendable = options.replaced === MOVED;
  if (disk !== undefined) {
    const until = new Date(context.options.nowMs() + KEPT_DISK_MS).toISOString();
    const notice = `${options.replaced}; its disk is kept on this node until ${until} as snapshot "${disk}"` +
      (isExpendable ? ", unless the node's disk fills up" : "");
    workload.record = { ...workload.record, notice };
  }
  workload.enter("stopping");
  workload.abort.abort(cannot(`start workload "${id}"`, "canceled", "it is being stopped"));
  try {
    await context.queue.run(id, async () => {
      if (await ballast?.isFull()) {
        // The disk is full, and removing the container needs some free space. Stop the process before freeing
        // that space, because the process might fill it again.
        await context.drain(workload, { address, withinMs: options.graceMs });
        await engine.end(id, { graceMs, signal: context.closing.signal }).catch(() => {}); // Ignore a failure to stop the process. Removing the container below reports any error.
        await ballast?.makeSpace("removal");
      }
      await Promise.all([
        markStopping(context, workload, { disk, isExpendable }),
        context.drain(workload, { address, withinMs: options.graceMs }),
      ]);
      if (workload.record.givenTo !== undefined) await discardVolumes(context, workload);
      const onExit = () => releaseDependencies(context, workload);
      await engine.remove(id, { graceMs, onExit, signal: context.closing.signal });
      // A replaced instance's mirrors may belong to its successor already, and then accept no writes.
      if (options.replaced === undefined) await volumes.flush(workload.spec.mounts, context.closing.signal);
      if (workload.record.takenFrom !== undefined) await withdrawVolumes(context, workload);
      await removeVolumesOfRun(context, workload);
    });
  } catch (error) {
    workload.stopping = undefined;
    workload.enter("stopping", reasonOf(error));
    if (!context.closing.signal.aborted) retryLater(context, workload, options);
    throw error;
  }
  context.forget(workload);
  log.info("workload stopped", { id });
  const { notice } = workload.record;
  context.emit("stopped", workload, `stopped and removed${notice === undefined ? "" : `; ${notice}`}`);
}

/**
 * Publishes that a replica's process has exited, so that the removal of its application can stop the replica's
 * dependencies. Other workloads skip this, because every change of state is sent to all nodes.
 */
function releaseDependencies({ options }: WorkloadContext, workload: Workload): void {
  const { replica } = workload.spec;
  if (replica === undefined || !options.later.apps?.dependenciesOf(replica).length) return;
  workload.enter("stopping", STATE_REASONS["removing-container"], "removing-container");
}

async function markStopping(
  { options }: WorkloadContext,
  { id, record }: Workload,
  { disk, isExpendable }: { disk: string | undefined; isExpendable: boolean },
): Promise<void> {
  const labels = {
    ...stoppingLabels(record.notice),
    ...(disk !== undefined && { [KEEP_DISK_LABEL]: disk }),
    ...(isExpendable && { [EXPENDABLE_DISK_LABEL]: "1" }),
  };
  try {
    await options.engine.setLabels(id, labels);
  } catch (error) {
    if (!(error instanceof RuntimeError && error.code === "not-found")) throw error;
  }
}

function retryLater(context: WorkloadContext, workload: Workload, options: StopOptions): void {
  const { nowMs, setTimer } = context.options;
  const { delayMs, failures } = planRestart({ failures: workload.stopFailures, endedAtMs: nowMs() });
  workload.stopFailures = failures;
  workload.setTimer(setTimer(() => {
    context.background(
      "cannot stop a workload, will retry",
      workload.id,
      () => stopWorkload(context, workload, options),
    );
  }, delayMs));
}
