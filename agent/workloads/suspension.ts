import { RuntimeError } from "../../runtime/lib/errors.ts";
import type { WorkloadContext } from "./context.ts";
import { endRun } from "./interruptions.ts";
import { volumeNames } from "../spec/mounts.ts";
import { listedName } from "../spec/replica_name.ts";
import { stopWorkload } from "./stopper.ts";
import type { Workload } from "./workload.ts";

/** Time for which {@linkcode awaitUsers} waits, and its poll interval, milliseconds. */
const [SERVING_MS, POLL_MS] = [120_000, 100];

/**
 * Stops the processes of all workloads that have one of these volumes, until {@linkcode resumeUsers} or the next start of the agent. The
 * volumes must refuse new starts. Throws `precondition` for a job, which cannot start again, and for a workload that is moving.
 */
export async function suspendUsers(
  context: WorkloadContext,
  { names, reason }: { names: readonly string[]; reason: string },
): Promise<void> {
  const users = usersOf(context, names).filter(({ record }) => record.outcome === undefined);
  users.forEach(requireSuspendable);
  const results = await Promise.allSettled(users.map(async (workload) => {
    await context.queue.run(workload.id, async () => {
      if (!["running", "sleeping", "backing-off"].includes(workload.phase)) return;
      requireSuspendable(workload);
      await endRun(context, workload, { reason });
    });
    if (workload.phase === "stopping") await stopWorkload(context, workload);
  }));
  for (const result of results) if (result.status === "rejected") throw result.reason;
}

/** Starts the workloads that {@linkcode suspendUsers} has stopped, regardless of their restart policy. */
export async function resumeUsers(context: WorkloadContext, names: readonly string[]): Promise<void> {
  await Promise.all(
    usersOf(context, names).filter(({ record }) => record.isHeld).map((workload) =>
      context.queue.run(workload.id, () => context.resume(workload))
    ),
  );
}

/** Waits until the workloads with these volumes run and are healthy, for two minutes at most. Returns what is wrong with the others. */
export async function awaitUsers(
  context: WorkloadContext,
  { names, signal }: { names: readonly string[]; signal: AbortSignal },
): Promise<string[]> {
  const { steadyMs } = context.options;
  const endMs = steadyMs() + SERVING_MS;
  for (;;) {
    const others = usersOf(context, names).filter(({ phase, health }) =>
      phase === "running"
        ? (health?.status ?? "healthy") !== "healthy"
        : ["starting", "backing-off", "failed"].includes(phase)
    );
    if (steadyMs() > endMs || others.every(({ phase }) => phase === "failed")) return others.map(problemOf);
    await context.pause(POLL_MS);
    signal.throwIfAborted();
  }
}

function problemOf({ id, spec, phase, reason, health }: Workload): string {
  const state = phase === "running" ? [health!.status, health!.reason] : [phase, reason];
  return `${listedName(spec) ?? id} is ${state.filter(Boolean).join(": ")}`;
}

function requireSuspendable({ id, spec, record, hold, phase }: Workload): void {
  const isMoving = (hold ?? record.takenFrom ?? record.givenTo) !== undefined;
  if (phase === "stopping" || (!isMoving && spec.job === undefined)) return;
  const reason = isMoving ? "it is being moved" : "it is a job, which must end first";
  throw new RuntimeError("precondition", `Cannot interrupt workload "${listedName(spec) ?? id}": ${reason}`);
}

function usersOf({ workloads }: WorkloadContext, names: readonly string[]): Workload[] {
  return [...workloads.values()].filter(({ spec }) =>
    volumeNames(spec.mounts).some((name) => names.includes(name))
  );
}
