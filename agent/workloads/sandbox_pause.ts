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
import type { Workload } from "./workload.ts";

const RESTARTED = "it has resumed with its files, but without its processes";
/** Delay before the processes of a paused sandbox are stopped again after a failure, in milliseconds. */
const RETRY_MS = 5_000;

/**
 * Stops a sandbox's processes and syncs its files. A paused sandbox keeps its resources, and has no expiry time.
 * Idempotent. After a failure, a sandbox that was running continues if it can.
 */
export function pauseSandbox(context: WorkloadContext, workload: Workload): Promise<void> {
  const { queue, options: { engine, nowMs } } = context;
  return queue.run(workload.id, async () => {
    requireAlive(context, { verb: "pause", workload });
    if (workload.phase === "paused") return await park(context, workload);
    await engine.setLabels(workload.id, encodeState({ ...workload.record, pause: "paused" }))
      .finally(() => requireAlive(context, { verb: "pause", workload }));
    const lifeMs = Number(workload.record.request.expiresAtMs) - nowMs();
    enterPaused(workload);
    await park(context, workload).catch(async (error) => {
      requireAlive(context, { verb: "pause", workload });
      await proceed(context, workload, lifeMs);
      throw error;
    });
  });
}

/** Lets a paused sandbox run for `lifeMs`. Starts its container again if its processes are lost. */
export function resumeSandbox(context: WorkloadContext, workload: Workload, lifeMs: number): Promise<void> {
  return context.queue.run(workload.id, async () => {
    requireAlive(context, { verb: "resume", workload });
    if (workload.phase === "paused") await proceed(context, workload, lifeMs);
  });
}

/** Keeps a sandbox paused, and stops any processes that it has in the background. */
export function keepPaused(context: WorkloadContext, workload: Workload): void {
  enterPaused(workload);
  if (workload.container?.status !== "no-task") parkIn(context, workload, 0);
}

function enterPaused(workload: Workload): void {
  workload.record = { ...workload.record, pause: "paused" };
  workload.setExpiry(0);
  workload.enter("paused");
}

/** Must run in the workload's queue. After a failure, tries again until the sandbox is no longer paused. */
async function park(context: WorkloadContext, workload: Workload): Promise<void> {
  const { health, closing, options: { engine } } = context;
  const { id } = workload;
  using scope = new AbortScope([workload.abort.signal, closing.signal]);
  try {
    await health.ended(id);
    workload.setContainer(await engine.park(id, { signal: scope.signal }));
  } catch (error) {
    parkIn(context, workload, RETRY_MS);
    throw error;
  }
  if (workload.container?.status !== "no-task") context.emit("sleeping", id, "it has been paused");
}

function parkIn(context: WorkloadContext, workload: Workload, delayMs: number): void {
  const { queue, closing, options: { setTimer } } = context;
  const isWanted = () => workload.phase === "paused" && !closing.signal.aborted;
  const work = () => queue.run(workload.id, async () => isWanted() && await park(context, workload));
  const begin = () =>
    context.background("cannot stop the processes of a paused sandbox yet", workload.id, work);
  if (delayMs === 0) begin();
  else if (isWanted()) workload.setTimer(setTimer(begin, delayMs));
}

async function proceed(context: WorkloadContext, workload: Workload, lifeMs: number): Promise<void> {
  const { closing, options: { engine, nowMs } } = context;
  const { id } = workload;
  using scope = new AbortScope([workload.abort.signal, closing.signal]);
  const { container, record } = await run(context, workload, scope.signal).catch((error) => {
    // The processes may run although the call has failed.
    parkIn(context, workload, 0);
    throw error;
  }).finally(() => requireAlive(context, { verb: "resume", workload }));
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
  const inputs = async () => ({ signal, ...await context.openSecrets(workload, signal) });
  const { status } = await engine.get(id);
  await (status === "suspended" ? engine.wake(id, await inputs()) : engine.resume(id));
  const container = await engine.get(id);
  if (container.status === "running") return { container, record };
  await requireGrants(context, { request: record.request, spec, signal });
  using _permit = await context.startsOf(spec).acquire(signal);
  const opened = await inputs();
  const next = {
    ...record,
    generation: record.generation + 1,
    startedAtMs: nowMs(),
    secretsStamp: opened.secretsStamp,
    health: undefined,
    notice: RESTARTED,
  };
  const restarted = await engine.restart(id, {
    ...opened,
    labels: encodeState(next),
    needsDisk: true,
  });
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
