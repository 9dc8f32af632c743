import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { OpenedSecrets } from "../../cluster/secrets/workload_secrets.ts";
import type { WorkloadContext } from "../context.ts";
import { encodeState } from "../labels.ts";
import type { Workload } from "../workload.ts";
import { lastSleep } from "./sleep_plan.ts";

/**
 * Suspends the microVM of a sleeping workload to a file. Returns undefined on success. Otherwise returns the
 * reason, and the caller must stop the workload. Throws only if the agent is stopping.
 */
export async function suspendVm(context: WorkloadContext, workload: Workload): Promise<string | undefined> {
  const { health, closing: { signal }, options: { engine } } = context;
  const { id } = workload;
  // Wait for the health check's shell to exit before suspending the guest, because a suspended guest cannot
  // process that exit.
  await health.ended(id);
  const blocker = await engine.suspend(id, { signal }).catch(reasonOf);
  signal.throwIfAborted();
  if (blocker !== undefined) return blocker;
  workload.setContainer({ ...workload.container!, status: "suspended" });
  await noteSleep(context, workload, lastSleep.suspended);
}

/**
 * Resumes a workload whose microVM is suspended. Returns false if the workload must boot instead. `options`
 * has the secrets that a boot would get.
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
    // Stop the microVM with its grace period instead of killing it. Resuming may have been refused only
    // because a secret has changed. The guest is then intact, and can shut down cleanly.
    await engine.end(id, { graceMs: workload.spec.stopGraceMs, signal: options.signal });
    return false;
  }
  const record = { ...workload.record, isAsleep: false, lastSleep: lastSleep.resumed };
  workload.run({ ...container, status: "running" }, record);
  // Store in the background that the workload is awake. If this fails, the next agent still finds the virtual
  // machine running, and adopts it.
  context.background(
    "cannot store that a workload is awake",
    id,
    () => engine.setLabels(id, encodeState(record)),
  );
  return true;
}

/**
 * Handles the exit of a sleeping workload's containerd task, for example because it was killed when the lease
 * on its volume expired. If its microVM was suspended, reports that the saved memory is lost, and removes the
 * file with that memory. The workload stays asleep, and the next request boots it.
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

/**
 * Publishes and stores the text that says whether a sleeping microVM kept its memory. A failure is only
 * logged, because nothing depends on this text.
 */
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
