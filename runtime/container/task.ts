import type { MessageInitShape } from "@bufbuild/protobuf";
import type { CreateTaskRequestSchema } from "../../proto/gen/containerd/services/tasks/v1/tasks_pb.ts";
import type { Mount } from "../../proto/gen/containerd/types/types_pb.ts";
import { type Process, Status } from "../../proto/gen/containerd/v1/types/task_pb.ts";
import { hasPlainTasks } from "../catalog/plans.ts";
import { NO_TIMEOUT } from "../containerd/client.ts";
import { ignoreNotFound, isNotFound } from "../containerd/errors.ts";
import { retryWhileUnavailable } from "../containerd/retries.ts";
import { libc } from "../deno/c_library.ts";
import { sleep } from "../lib/async.ts";
import { runCommand } from "../lib/command.ts";
import { cannot, isUncertain, RuntimeError } from "../lib/errors.ts";
import { removeAll } from "../lib/files.ts";
import { CGROUP_ROOT } from "../lib/mounts.ts";
import { GUEST_SYNC_MS, type VirtualMachines } from "../vm/mod.ts";
import { type EndedTask, type EngineContext, findTask, isAlive } from "./context.ts";
import { awaitThaw, killIfFrozen } from "./frozen.ts";
import { killOrphanedProcesses } from "./orphaned_processes.ts";
import { isProcessOf } from "../kernel/processes.ts";

/** Timeout of calls that start a runtime, in milliseconds. It is long because some sandboxes start slowly. */
export const TASK_TIMEOUT_MS = 120_000;

const UMOUNT_TIMEOUT_MS = 10_000;

/**
 * `cpu.shares` (cgroup v1) of the containers' parent cgroup, per CPU of the machine. The kernel's default is 1024 in total, for any
 * number of CPUs.
 */
const SHARES_PER_CPU = 1_024;
/**
 * `cpu.weight` (cgroup v2) of the containers' parent cgroup, per CPU of the machine. The kernel's default is 100 in total, for any
 * number of CPUs.
 */
const WEIGHT_PER_CPU = 100;
/** Maximum value of `cpu.weight`. */
const MAX_WEIGHT = 10_000;

/** Maximum time to wait for a process to exit after SIGKILL, in milliseconds. */
export const KILL_TIMEOUT_MS = 10_000;

/** Time after which the runtime repeats a direct SIGKILL, in milliseconds. The runtime also thaws a frozen cgroup. */
const DIRECT_KILL_MS = 1_000;

/** Maximum number of attempts to stop and delete a task. */
const MAX_ROUNDS = 5;

export const SIGKILL = 9;

/**
 * Creates the container's task and returns the pid of its init process. If the bundle directory of an earlier task still exists,
 * for example because its shim was killed, removes the directory and retries.
 */
export async function createTask(
  context: Pick<
    EngineContext,
    "client" | "runtimeStateRoot" | "timeSlices" | "log" | "onRuntimeFailure"
  >,
  request: MessageInitShape<typeof CreateTaskRequestSchema> & { containerId: string; rootfs: Mount[] },
  { hasShortSlices, signal }: { hasShortSlices?: boolean; signal: AbortSignal },
): Promise<number> {
  const { client, log } = context;
  const { containerId: id } = request;
  const create = async () => {
    const { pid } = await client.tasks.create(request, { signal, timeoutMs: TASK_TIMEOUT_MS });
    setCpuWeight(client.namespace);
    if (hasShortSlices) context.timeSlices.shorten(pid);
    return pid;
  };
  try {
    return await create();
  } catch (error) {
    const bundle = leftoverBundle(error, { namespace: client.namespace, id });
    if (bundle === undefined) {
      if (isRuntimeFailure(error)) await context.onRuntimeFailure?.();
      throw error;
    }
    log.warn("removing a directory that an earlier run of this container left behind", { id, bundle });
    await killOrphanedProcesses(context, id, { isOurs: true });
    await removeBundle(bundle);
    return await create();
  }
}

/** Starts a created task and returns its pid. In a virtual machine, waits until the guest has booted and runs the process. */
export async function startTask(
  { client, vms, metrics }: Pick<EngineContext, "client" | "vms" | "metrics">,
  id: string,
  signal: AbortSignal,
): Promise<number> {
  metrics.expectStart(id);
  const { pid } = await client.tasks.start({ containerId: id }, { signal, timeoutMs: TASK_TIMEOUT_MS });
  await vms.untilRunning(id, { pid, signal });
  return pid;
}

export interface EndTaskOptions {
  /** Number of the stop signal. */
  stopSignal: number;
  /** Time between the stop signal and SIGKILL, in milliseconds. Zero sends SIGKILL immediately. */
  graceMs: number;
  /** Name of the container's runtime. Without it, every signal goes through containerd. */
  runtime?: string;
  /** State of the containerd task that is to be stopped, if the caller has just read that state. */
  process?: Process;
  /**
   * Called after the process has exited and before its task is deleted. Not called if the process was never started. Must not
   * throw.
   */
  beforeDelete?: (task: EndedTask) => Promise<void>;
  signal?: AbortSignal;
}

type TaskContext = Pick<EngineContext, "client" | "io" | "runtimeStateRoot" | "log" | "absenceMs"> & {
  vms: Pick<VirtualMachines, "prepareKill" | "isSuspended" | "resumeForStop" | "discardMemory">;
};

/**
 * Stops and deletes the container's task: sends the stop signal, and SIGKILL after the grace period.
 * Idempotent. After an error, checks the task's state again and retries. This tolerates a restart of
 * containerd, a dead shim, and runtimes (gVisor) that report an error although the task has exited. With a
 * grace period, a suspended guest is resumed first.
 */
export async function endTask(context: TaskContext, id: string, options: EndTaskOptions): Promise<void> {
  using _resumed = await resumeForStop(context, id, options);
  const killAtMs = performance.now() + options.graceMs;
  await retryWhileUnavailable(async () => {
    let failure: unknown;
    let wasStarted = true;
    for (let round = 0; round < MAX_ROUNDS; round++) {
      const known = round === 0 ? options.process : undefined;
      const process = known ?? await findTask(context, id, options.signal);
      if (process?.status === Status.UNKNOWN) {
        context.log.warn("the shim of a container hangs, killing it with the container", { id });
        await killOrphanedProcesses(context, id, { isOurs: true });
      } else if (process !== undefined) {
        wasStarted &&= process.status !== Status.CREATED;
        let exitCode: number | undefined = process.exitStatus;
        if (isAlive(process)) exitCode = await stopProcess(context, id, { ...options, process, killAtMs });
        else context.io.exitCodes.set(id, exitCode);
        if (wasStarted) {
          await options.beforeDelete?.({ pid: process.pid, exitCode, runtime: options.runtime });
        }
      }
      try {
        // Delete the task even if none was found. After a crash, containerd can still have the task's shim,
        // and rejects a new task for this container with `already-exists` until the shim is deleted.
        await context.client.tasks.delete({ containerId: id }, { signal: options.signal });
        return;
      } catch (error) {
        if (isNotFound(error)) return;
        if (isUncertain(error)) throw error;
        failure = error;
      }
    }
    throw failure;
  }, { signal: options.signal, absenceMs: context.absenceMs });
  await context.vms.discardMemory(id);
}

async function resumeForStop(
  context: TaskContext,
  id: string,
  { graceMs, signal }: EndTaskOptions,
): Promise<Disposable | undefined> {
  if (graceMs === 0 || !context.vms.isSuspended(id)) return undefined;
  const task = await retryWhileUnavailable(() => findTask(context, id, signal), {
    signal,
    absenceMs: context.absenceMs,
  });
  if (task?.status === Status.RUNNING) return await context.vms.resumeForStop(id, { pid: task.pid, signal });
}

/**
 * Returns whether the error is a failure of the OCI runtime, other than a command that is missing from the
 * image.
 */
function isRuntimeFailure(error: unknown): boolean {
  return error instanceof RuntimeError && error.message.includes("OCI runtime") &&
    !error.message.includes('exec: "');
}

/**
 * Returns the path of the leftover bundle directory that caused containerd's error. Undefined for other errors, or if the directory
 * does not belong to this container.
 */
export function leftoverBundle(
  error: unknown,
  owner: { namespace: string; id: string },
): string | undefined {
  if (!(error instanceof RuntimeError)) return undefined;
  const path = /mkdir (\/.+): file exists$/.exec(error.message)?.[1];
  return path?.endsWith(`/io.containerd.runtime.v2.task/${owner.namespace}/${owner.id}`) ? path : undefined;
}

/**
 * Unmounts everything below a task's bundle directory, then removes the directory. Throws `failed` if a mount remains, because the
 * removal would delete the mounted files.
 */
async function removeBundle(path: string): Promise<void> {
  for (const args of (await mountsBelow(path)).reverse().map((mount) => ["--", mount])) {
    await runCommand({ program: "umount", args, timeoutMs: UMOUNT_TIMEOUT_MS });
  }
  const [mounted] = await mountsBelow(path);
  if (mounted !== undefined) throw cannot(`remove "${path}"`, "failed", `"${mounted}" is still mounted`);
  await removeAll(path); // containerd may have removed the directory in the meantime
}

async function mountsBelow(path: string): Promise<string[]> {
  const lines = (await Deno.readTextFile("/proc/self/mountinfo")).split("\n");
  return lines.map((line) => line.split(" ")[4] ?? "").filter((point) => point.startsWith(`${path}/`));
}

/**
 * Sets the CPU weight of the containers' parent cgroup in proportion to the machine's number of CPUs. With the default weight, all
 * containers together would get no more CPU time than a single busy system service. Does nothing if the kernel does not support CPU
 * weights.
 */
function setCpuWeight(namespace: string): void {
  const cpus = navigator.hardwareConcurrency;
  const files = [
    [`${CGROUP_ROOT}/cpu/${namespace}/cpu.shares`, cpus * SHARES_PER_CPU],
    [`${CGROUP_ROOT}/${namespace}/cpu.weight`, Math.min(cpus * WEIGHT_PER_CPU, MAX_WEIGHT)],
  ] as const;
  for (const [file, weight] of files) {
    try {
      Deno.writeTextFileSync(file, `${weight}`, { create: false });
    } catch {
      // The kernel uses the other cgroup version, or the CPU controller is disabled.
    }
  }
}

/** Returns the process's exit code; undefined if the task is gone. */
async function stopProcess(
  context: TaskContext,
  id: string,
  options: EndTaskOptions & { process: Process; killAtMs: number },
): Promise<number | undefined> {
  const { process, signal } = options;
  const waiting = new AbortController();
  const exited = waitForExit(context, id, AbortSignal.any([waiting.signal, ...(signal ? [signal] : [])]));
  exited.catch(() => {}); // Avoid an unhandled rejection: if the shim dies, this promise can fail before it is awaited.
  const endsWithin = (ms: number) => settlesWithin(exited, ms, signal);
  // A signal through containerd starts the runtime's program.
  const sendDirectly = async (number: number) =>
    hasPlainTasks(options.runtime) && await signalDirectly(id, { pid: process.pid, number });
  const send = async (number: number) =>
    await sendDirectly(number) || await kill(context, id, { number, signal });
  try {
    if (process.status === Status.PAUSED || process.status === Status.PAUSING) {
      // Resume a paused container before stopping it, because a frozen process receives no signals, not even
      // SIGKILL.
      await tolerate(context.client.tasks.resume({ containerId: id }, { signal }));
    }
    // A container that the watchdog has frozen gets its stop signal only if it thaws within the grace period.
    const container = { namespace: context.client.namespace, id };
    await awaitThaw(container, { timeoutMs: options.killAtMs - performance.now(), signal });
    const graceMs = options.killAtMs - performance.now();
    const canHandle = process.status !== Status.CREATED && !context.vms.isSuspended(id);
    if (graceMs > 0 && canHandle && options.stopSignal !== SIGKILL) {
      await send(options.stopSignal);
      if (await endsWithin(graceMs)) return await exited;
    }
    if (await killIfFrozen(container) && await endsWithin(KILL_TIMEOUT_MS)) return await exited;
    const number = context.vms.prepareKill(id);
    if (number !== SIGKILL) {
      await send(number);
      if (await endsWithin(GUEST_SYNC_MS + KILL_TIMEOUT_MS)) return await exited;
      context.log.warn("a virtual machine does not shut down, killing it; unsynced writes are lost", { id });
    }
    if (await sendDirectly(SIGKILL) && await endsWithin(DIRECT_KILL_MS)) return await exited;
    if (!await killIfFrozen(container)) await kill(context, id, { number: SIGKILL, signal });
    if (await endsWithin(KILL_TIMEOUT_MS)) return await exited;
    context.log.warn("the runtime did not stop a container, killing its process directly", {
      id,
      pid: process.pid,
    });
    await signalDirectly(id, { pid: process.pid, number: SIGKILL });
    if (await endsWithin(KILL_TIMEOUT_MS)) return await exited;
  } finally {
    waiting.abort();
    await exited.catch(() => {});
  }
  throw cannot(`stop container "${id}"`, "failed", `process ${process.pid} survives SIGKILL`);
}

async function waitForExit(
  context: TaskContext,
  id: string,
  signal: AbortSignal,
): Promise<number | undefined> {
  const waiting = context.client.tasks.wait({ containerId: id }, { timeoutMs: NO_TIMEOUT, signal });
  return (await ignoreNotFound(waiting))?.exitStatus;
}

async function kill(
  context: TaskContext,
  id: string,
  options: { number: number; signal?: AbortSignal },
): Promise<void> {
  await tolerate(
    context.client.tasks.kill({ containerId: id, signal: options.number }, { signal: options.signal }),
  );
}

/** Awaits a call and ignores errors that can mean that the process has already exited. The caller checks the task's state again. */
async function tolerate(call: Promise<unknown>): Promise<void> {
  try {
    await call;
  } catch (error) {
    if (isUncertain(error)) throw error;
  }
}

/**
 * Sends a signal to a container's process, bypassing the OCI runtime. Returns false if the process is gone, or is not
 * in the container's cgroup.
 */
export async function signalDirectly(
  id: string,
  { pid, number }: { pid: number; number: number },
): Promise<boolean> {
  return await isProcessOf(id, pid).catch(() => false) && libc.kill(pid, number) === 0;
}

async function settlesWithin(promise: Promise<unknown>, ms: number, signal?: AbortSignal): Promise<boolean> {
  const timer = new AbortController();
  const scope = AbortSignal.any([timer.signal, ...(signal ? [signal] : [])]);
  try {
    return await Promise.race([
      promise.then(() => true),
      sleep(ms, scope).then(() => false, () => false),
    ]);
  } finally {
    timer.abort();
  }
}
