/**
 * The lasting pause of a sandbox. The container's label is written before the processes stop, and cleared after they
 * run again. So an agent that finds the label completes the pause, and only a resume starts the sandbox.
 */

import type { ContainerInfo } from "../../runtime/engine.ts";
import { AbortScope } from "../../runtime/lib/async.ts";
import { cannot } from "../../runtime/lib/errors.ts";
import type { WorkloadContext } from "./context.ts";
import { encodeState, expiryLabels, type WorkloadRecord } from "./labels.ts";
import { requireGrants } from "./shared_namespaces.ts";
import { stopWorkload } from "./stopper.ts";
import type { Workload } from "./workload.ts";

const RESTARTED = "it has resumed with its files, but without its processes";

/**
 * Stops a sandbox's processes and syncs its files. A paused sandbox keeps its resources, and has no expiry time.
 * Idempotent. After a failure, a sandbox that was running continues.
 */
export function pauseSandbox(context: WorkloadContext, workload: Workload): Promise<void> {
  const { queue, health, closing, options: { engine, nowMs } } = context;
  const { id } = workload;
  return queue.run(id, async () => {
    requireAlive(context, { verb: "pause", workload });
    const wasRunning = workload.phase === "running";
    const lifeMs = Number(workload.record.request.expiresAtMs) - nowMs();
    using scope = new AbortScope([workload.abort.signal, closing.signal]);
    enterPaused(workload);
    try {
      await engine.setLabels(id, encodeState(workload.record));
      await health.ended(id);
      workload.setContainer(await engine.park(id, { signal: scope.signal }));
    } catch (error) {
      requireAlive(context, { verb: "pause", workload });
      if (wasRunning) await proceed(context, workload, lifeMs);
      throw error;
    }
    if (wasRunning) context.emit("sleeping", id, "a pause has stopped its processes");
  });
}

/** Lets a paused sandbox run for `lifeMs`. Starts its container again if its processes are lost. */
export function resumeSandbox(context: WorkloadContext, workload: Workload, lifeMs: number): Promise<void> {
  return context.queue.run(workload.id, async () => {
    requireAlive(context, { verb: "resume", workload });
    if (workload.phase === "paused") await proceed(context, workload, lifeMs);
  });
}

/** Takes over a sandbox that an earlier agent has paused, or was about to pause or resume. */
export function adoptPaused(context: WorkloadContext, workload: Workload): void {
  enterPaused(workload);
  if (workload.container?.status === "no-task") return;
  context.background("cannot complete a pause", workload.id, () => pauseSandbox(context, workload));
}

function enterPaused(workload: Workload): void {
  workload.record = { ...workload.record, pause: "paused" };
  workload.setExpiry(0);
  workload.enter("paused");
}

async function proceed(context: WorkloadContext, workload: Workload, lifeMs: number): Promise<void> {
  const { closing, options: { engine, nowMs } } = context;
  const { id } = workload;
  using scope = new AbortScope([workload.abort.signal, closing.signal]);
  const { container, record } = await run(context, workload, scope.signal)
    .finally(() => requireAlive(context, { verb: "resume", workload }));
  if (container.isDiskNew) {
    context.background(
      "cannot remove a sandbox yet",
      id,
      () => stopWorkload(context, workload, { graceMs: 0 }),
    );
    throw cannot(`resume sandbox "${id}"`, "not-found", "its node has lost its disk; create a new sandbox");
  }
  workload.setExpiry(Math.round(nowMs() + lifeMs));
  workload.run(container, { ...record, pause: "resumed" });
  context.emit("woken", id, "it has been resumed");
  const { request } = workload.record;
  await engine.setLabels(id, { ...encodeState(workload.record), ...expiryLabels(request.expiresAtMs) });
}

/** Thaws, wakes or restarts a container, as its status demands. */
async function run(
  context: WorkloadContext,
  workload: Workload,
  signal: AbortSignal,
): Promise<{ container: ContainerInfo; record: WorkloadRecord }> {
  const { engine, nowMs } = context.options;
  const { id, spec, record } = workload;
  const options = { signal, ...await context.openSecrets(workload, signal) };
  const { status } = await engine.get(id);
  await (status === "suspended" ? engine.wake(id, options) : engine.resume(id));
  const container = await engine.get(id);
  if (container.status === "running") return { container, record };
  await requireGrants(context, { request: record.request, spec, signal });
  using _permit = await context.startsOf(spec).acquire(signal);
  const next = {
    ...record,
    generation: record.generation + 1,
    startedAtMs: nowMs(),
    health: undefined,
    notice: RESTARTED,
  };
  const restarted = await engine.restart(id, { ...options, labels: encodeState(next) });
  return { container: restarted, record: context.afterBoot(workload, next) };
}

/** A removal does not wait for the workload's queue before it changes the phase, so check again after each wait. */
function requireAlive(
  context: WorkloadContext,
  { verb, workload }: { verb: string; workload: Workload },
): void {
  const { id, phase } = workload;
  const action = `${verb} sandbox "${id}"`;
  if (context.isShuttingDown) {
    throw cannot(action, "unavailable", "its node is shutting down; try again later");
  }
  if (context.workloads.get(id) === workload && (phase === "running" || phase === "paused")) return;
  throw cannot(action, "not-found", "it has ended");
}
