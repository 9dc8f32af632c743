import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { OpenedSecrets } from "../../cluster/secrets/workload_secrets.ts";
import type { WorkloadContext } from "../context.ts";
import { encodeState } from "../labels.ts";
import type { Workload } from "../workload.ts";
import { lastSleep } from "./sleep_plan.ts";

/**
 * Suspends the virtual machine of a sleeping workload to a file. Returns undefined, or why it has not; the caller then stops it. Throws
 * only if the agent stops.
 */
export async function suspendVm(context: WorkloadContext, workload: Workload): Promise<string | undefined> {
  const { health, closing: { signal }, options: { engine } } = context;
  const { id } = workload;
  // A guest learns of the end of a check's shell only while it runs.
  await health.ended(id);
  const blocker = await engine.suspend(id, { signal }).catch(reasonOf);
  signal.throwIfAborted();
  if (blocker !== undefined) return blocker;
  workload.setContainer({ ...workload.container!, status: "suspended" });
  await noteSleep(context, workload, lastSleep.suspended);
}

/**
 * Resumes a workload if its virtual machine is suspended, and continues its run. Returns false if it must boot. `options` has the secrets that
 * a boot would get.
 */
export async function resumeVm(
  context: WorkloadContext,
  workload: Workload,
  options: OpenedSecrets & { signal: AbortSignal },
): Promise<boolean> {
  const { engine, log } = context.options;
  const { id, container } = workload;
  if (container?.status !== "suspended") return false;
  const loss = await engine.wake(id, options).catch(reasonOf);
  options.signal.throwIfAborted();
  if (loss !== undefined) {
    log.warn("a suspended virtual machine has lost its memory, booting it", { id, reason: loss });
    workload.setLastSleep(lastSleep.lost(loss));
    // If only a secret has changed, its process can still handle the stop signal.
    await engine.end(id, { graceMs: workload.spec.stopGraceMs, signal: options.signal });
    return false;
  }
  const record = { ...workload.record, isAsleep: false, lastSleep: lastSleep.resumed };
  workload.run({ ...container, status: "running" }, record);
  // Even if this fails, the next agent adopts the running machine.
  context.background(
    "cannot store that a workload is awake",
    id,
    () => engine.setLabels(id, encodeState(record)),
  );
  return true;
}

/**
 * Handles the end of a sleeping workload's task, for example at the end of a lease. If its virtual machine was suspended, reports the loss
 * and removes the file. The workload sleeps on, and the next request boots it.
 */
export async function discardVm(
  context: WorkloadContext,
  workload: Workload,
  exitCode: number,
): Promise<void> {
  const { closing: { signal }, options: { engine, log } } = context;
  const { id, container } = workload;
  if (container?.status !== "suspended") return;
  const reason = `its virtual machine exited with code ${exitCode}`;
  log.warn("a suspended virtual machine has lost its memory", { id, reason });
  workload.setContainer({ ...container, status: "stopped" });
  await noteSleep(context, workload, lastSleep.lost(reason));
  await engine.end(id, { graceMs: 0, signal });
}

/** Publishes and stores how a virtual machine sleeps. Only logs a failure, because nothing depends on this text. */
export async function noteSleep(context: WorkloadContext, workload: Workload, text: string): Promise<void> {
  const { engine, log } = context.options;
  const { id } = workload;
  if (workload.record.lastSleep === text) return;
  workload.setLastSleep(text);
  await engine.setLabels(id, encodeState(workload.record)).catch((error) =>
    log.warn("cannot store whether a sleeping virtual machine has kept its memory", {
      id,
      error: reasonOf(error),
    })
  );
}
