import { isDeepStrictEqual } from "node:util";
import { isOneOf } from "../../runtime/lib/one_of.ts";
import type { ContentFile } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { cannot, type RuntimeError } from "../../runtime/lib/errors.ts";
import { commandLine } from "../../runtime/lib/wording/command_line.ts";
import { conditionRefusal, startsNothing } from "../cluster/core/liveness/conditions.ts";
import { asRunOn } from "../spec/home/home_paths.ts";
import { MAX_BOOT_MS } from "../spec/limits.ts";
import { parseStored } from "../spec/mod.ts";
import { volumeNames } from "../spec/mounts.ts";
import { listedName } from "../spec/replica_name.ts";
import { isVm } from "../spec/vm.ts";
import { type ReasonCode, STATE_REASONS, SUSPENDED } from "../spec/state_reasons.ts";
import type { WorkloadContext } from "./context.ts";
import { encodeState, HELD_LABELS, movingLabels, requestLabels } from "./labels.ts";
import { isExposed } from "./routes.ts";
import { allocationOf } from "./sleep/sleep_plan.ts";
import { stopWorkload } from "./stopper.ts";
import type { Workload } from "./workload.ts";

/** Reason shown while a workload is restarted on request. */
const RESTARTING = "it is being restarted";
const STOPPED_ON_REQUEST = STATE_REASONS["stopped-on-request"];
/** How often a restart checks whether the workload's new process is running, in milliseconds. */
const POLL_MS = 50;

/**
 * How long {@linkcode awaitUsers} waits for the workloads that mount a volume to be running and healthy, and
 * how often it checks, in milliseconds.
 */
const [SERVING_MS, SERVING_POLL_MS] = [120_000, 100];

/**
 * Restarts a workload's process in place. The workload's files are kept, and its restart policy is ignored. `graceMs` is the time
 * between stop signal and SIGKILL; by default the workload's own grace period. Resolves once the new process runs. Throws
 * `precondition` if the workload cannot be restarted, for example during a move, and `failed` if the new process does not start.
 * With `appliesEdits`, a replica first gets the current copies of its project's files.
 */
export async function restartWorkload(
  context: WorkloadContext,
  workload: Workload,
  { graceMs, appliesEdits }: { graceMs?: number; appliesEdits?: boolean } = {},
): Promise<void> {
  const { id, spec } = workload;
  const conditions = context.knownConditions;
  // Refuse the restart if the node has a fault that prevents starts. Check that before entering the
  // workload's queue of operations, which a hung container runtime may be blocking.
  if (startsNothing(conditions)) {
    throw refusal(id, `its node could not start it, because ${conditionRefusal(conditions)}`);
  }
  const files = appliesEdits ? await context.options.later.apps?.currentFiles(workload) : undefined;
  await context.queue.run(id, async () => {
    if (context.isShuttingDown) throw refusal(id, "its node is shutting down");
    if (spec.job !== undefined) throw refusal(id, "it is a job, which runs once");
    if (files !== undefined) await changeFiles(context, workload, files);
    if (workload.phase === "stopped") return await leaveStopped(context, workload);
    const isServing = isOneOf(workload.phase, ["running", "sleeping", "backing-off"]);
    // Refuse the restart while the workload is being moved, because another node may already own it.
    const isMoving = workload.hold ?? workload.record.takenFrom ?? workload.record.givenTo;
    if (isMoving !== undefined) throw refusal(id, "it is being moved");
    if (workload.record.outcome !== undefined && spec.replica === undefined) {
      const remedy = `remove it with "${commandLine`hypercore stop ${id}`}", and spawn it again`;
      throw refusal(id, `it is ${workload.phase}; ${remedy}`);
    }
    if (!isServing) throw refusal(id, `it is ${workload.phase}`);
    if (workload.phase === "sleeping") {
      const full = context.ledger.changeRefusal(id, spec);
      if (full !== undefined) throw full;
    }
    try {
      await endRun(context, workload, { reason: RESTARTING, graceMs });
    } finally {
      await context.resume(workload);
    }
  });
  while (workload.phase === "starting" || workload.phase === "backing-off") {
    if (workload.phase === "backing-off" && workload.reason !== RESTARTING) {
      throw cannot(`restart workload "${id}"`, "failed", workload.reason);
    }
    await context.pause(POLL_MS);
    context.closing.signal.throwIfAborted();
  }
  if (workload.phase === "sleeping") {
    throw cannot(`restart workload "${id}"`, "exhausted", "its node has no free capacity for it");
  }
}

/** Replaces the stored files that a workload gets at its next start. Must run in the workload's queue. */
async function changeFiles(
  { options: { engine, node, labelCipher } }: WorkloadContext,
  workload: Workload,
  files: ContentFile[],
): Promise<void> {
  const { request } = workload.record;
  if (files.every((file, at) => isDeepStrictEqual(file, request.files[at]))) return;
  const changed = { ...request, files };
  await engine.setLabels(workload.id, requestLabels(changed, labelCipher));
  workload.changeSources(changed, { secrets: parseStored(asRunOn(changed, node.nodeName)).secrets });
}

/**
 * Stops a workload's process until {@linkcode restartWorkload} is called, even across reboots. Does nothing
 * if it is already stopped or has exited for good. Throws `precondition` for a job, and during a move. Resolves
 * once the mirrors have all that the process has written, and throws `unavailable` if they cannot get it.
 */
export function stopInPlace(
  context: WorkloadContext,
  workload: Workload,
  { graceMs, isSuspension = false }: { graceMs?: number; isSuspension?: boolean },
): Promise<void> {
  const reason = isSuspension ? SUSPENDED : STOPPED_ON_REQUEST;
  return context.queue.run(workload.id, async () => {
    if (workload.record.isSuspended && !isSuspension) await setSuspended(context, workload, false);
    if (!isOneOf(workload.phase, ["running", "sleeping", "backing-off"])) return;
    requireStoppable(workload);
    const wasRunning = workload.phase === "running";
    try {
      await endRun(context, workload, { reason, code: "stopped-on-request", graceMs });
      const record = {
        ...workload.record,
        isStoppedInPlace: true,
        isSuspended: isSuspension,
        isHeld: false,
        isAsleep: false,
      };
      await context.options.engine.setLabels(workload.id, encodeState(record));
      workload.record = record;
    } catch (error) {
      await context.resume(workload);
      throw error;
    }
    try {
      await context.options.volumes.flush(workload.spec.mounts, context.closing.signal);
    } finally {
      if (workload.phase !== "stopping") {
        enterStopped(context, workload);
        if (wasRunning) context.emit("exited", workload.id, reason);
        await context.syncRoutes();
      }
    }
  });
}

/** Enters the phase "stopped", and releases the workload's CPU and memory. */
export function enterStopped({ ledger }: WorkloadContext, workload: Workload): void {
  workload.enter(
    "stopped",
    workload.record.isSuspended ? SUSPENDED : STOPPED_ON_REQUEST,
    "stopped-on-request",
  );
  ledger.adopt(workload.id, allocationOf(workload));
}

/** Decides whether a stopped workload starts when the suspension of its scope is lifted. */
async function setSuspended(
  context: WorkloadContext,
  workload: Workload,
  isSuspended: boolean,
): Promise<void> {
  await context.options.engine.setLabels(workload.id, encodeState({ ...workload.record, isSuspended }));
  workload.record = { ...workload.record, isSuspended };
  if (workload.phase === "stopped") enterStopped(context, workload);
}

async function leaveStopped(context: WorkloadContext, workload: Workload): Promise<void> {
  const scope = context.options.policies.suspendedScope(workload.record.request);
  if (scope !== undefined) {
    // Remember the start. A rollout or restore that had stopped the workload does not ask again.
    await setSuspended(context, workload, true);
    throw refusal(
      workload.id,
      `the scope "${scope}" is suspended, so it starts when the suspension is lifted`,
    );
  }
  const record = {
    ...workload.record,
    isStoppedInPlace: false,
    isSuspended: false,
    isHeld: true,
    failures: 0,
  };
  context.ledger.change(workload.id, workload.spec);
  try {
    await context.options.engine.setLabels(workload.id, encodeState(record));
  } catch (error) {
    context.ledger.adopt(workload.id, allocationOf(workload));
    throw error;
  }
  workload.record = record;
  if (workload.phase !== "stopped") return; // If the workload is no longer in the phase "stopped", it is being removed, and must not be restarted.
  // Mark the workload as starting after a boot, so that this start does not count as a restart.
  workload.isBooting = true;
  workload.enter("backing-off", RESTARTING);
  await context.resume(workload);
}

/**
 * Stops the process of a running workload, and restarts it as soon as possible, regardless of its restart
 * policy. With `wakes`, also restarts a sleeping workload, whose mounts are already set up.
 */
export function interruptWorkload(
  context: WorkloadContext,
  workload: Workload,
  options: { reason: string; graceMs: number; wakes?: boolean },
): Promise<void> {
  return context.queue.run(workload.id, async () => {
    if (workload.phase !== "running" && !(options.wakes && workload.phase === "sleeping")) return;
    context.emit("exited", workload.id, options.reason);
    try {
      await endRun(context, workload, options);
    } finally {
      await context.resume(workload);
    }
  });
}

/**
 * Withdraws a workload's routes and stops its process, but keeps the workload. {@linkcode WorkloadContext.resume} starts the
 * process again. If the agent is killed before that, the next agent starts it.
 */
export async function endRun(
  context: WorkloadContext,
  workload: Workload,
  { reason, code, graceMs }: { reason: string; code?: ReasonCode; graceMs?: number },
): Promise<void> {
  const { engine } = context.options;
  const address = isExposed(workload.spec) ? workload.routable.address : undefined;
  workload.setTimer(undefined);
  const { hold, record } = workload;
  const isMoving = hold !== undefined || (record.isHeld === true && record.isMoving === true);
  // Store the container's labels before stopping its process. If this agent is killed, the labels tell the
  // next agent to restart the process.
  await engine.setLabels(workload.id, { ...HELD_LABELS, ...movingLabels(isMoving) });
  workload.record = { ...workload.record, isHeld: true, isMoving };
  workload.enter("backing-off", reason, code);
  await context.drain(workload, { address, withinMs: graceMs });
  await engine.end(workload.id, {
    graceMs: graceMs ?? workload.spec.stopGraceMs,
    signal: context.closing.signal,
  });
}

/**
 * Stops the processes of all workloads that mount one of these volumes, until {@linkcode resumeUsers} or the
 * agent's next start. The caller must first make the volumes reject new starts. Throws `precondition` for a
 * job, which cannot be restarted, and for a workload that is moving.
 */
export async function stopVolumeUsers(
  context: WorkloadContext,
  { names, reason }: { names: readonly string[]; reason: string },
): Promise<void> {
  const users = usersOf(context, names).filter(({ record }) => record.outcome === undefined);
  users.forEach(requireStoppable);
  const results = await Promise.allSettled(users.map(async (workload) => {
    await context.queue.run(workload.id, async () => {
      if (!isOneOf(workload.phase, ["running", "sleeping", "backing-off"])) return;
      requireStoppable(workload);
      await endRun(context, workload, { reason });
    });
    if (workload.phase === "stopping") await stopWorkload(context, workload);
  }));
  for (const result of results) if (result.status === "rejected") throw result.reason;
}

/** Starts the workloads that {@linkcode stopVolumeUsers} has stopped, regardless of their restart policy. */
export async function resumeUsers(context: WorkloadContext, names: readonly string[]): Promise<void> {
  await Promise.all(
    usersOf(context, names).filter(({ record }) => record.isHeld).map((workload) =>
      context.queue.run(workload.id, () => context.resume(workload))
    ),
  );
}

/**
 * Waits until the workloads that mount these volumes are running and healthy. Waits at most two minutes, or
 * longer while a microVM boots. Returns a problem description for each workload that is not ready.
 */
export async function awaitUsers(
  context: WorkloadContext,
  { names, signal }: { names: readonly string[]; signal: AbortSignal },
): Promise<string[]> {
  const { steadyMs } = context.options;
  const endMs = steadyMs() + SERVING_MS;
  for (;;) {
    const others = usersOf(context, names).filter(({ phase, health, healthIsOptional }) =>
      phase === "running"
        ? !healthIsOptional && (health?.status ?? "healthy") !== "healthy"
        : isOneOf(phase, ["starting", "backing-off", "failed"])
    );
    const bootMs = others.some(({ phase, spec }) => phase === "starting" && isVm(spec)) ? MAX_BOOT_MS : 0;
    if (steadyMs() > endMs + bootMs || others.every(({ phase }) => phase === "failed")) {
      return others.map(problemOf);
    }
    await context.pause(SERVING_POLL_MS);
    signal.throwIfAborted();
  }
}

function problemOf({ id, spec, phase, reason, health }: Workload): string {
  const state = phase === "running" ? [health!.status, health!.reason] : [phase, reason];
  return `${listedName(spec) ?? id} is ${state.filter(Boolean).join(": ")}`;
}

function requireStoppable({ id, spec, record, hold, phase }: Workload): void {
  const isMoving = (hold ?? record.takenFrom ?? record.givenTo) !== undefined;
  if (phase === "stopping" || (!isMoving && spec.job === undefined)) return;
  const reason = isMoving ? "it is being moved" : "it is a job, which must finish first";
  throw cannot(`interrupt workload "${listedName(spec) ?? id}"`, "precondition", reason);
}

function usersOf({ workloads }: WorkloadContext, names: readonly string[]): Workload[] {
  return [...workloads.values()].filter(({ spec }) =>
    volumeNames(spec.mounts).some((name) => names.includes(name))
  );
}

function refusal(id: string, reason: string): RuntimeError {
  return cannot(`restart workload "${id}"`, "precondition", reason);
}
