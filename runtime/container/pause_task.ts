import type { ContainerdClient } from "../containerd/client.ts";
import type { ContainerInfo } from "../engine.ts";
import { sleep } from "../lib/async.ts";
import { cannot, reasonOf } from "../lib/errors.ts";
import { ignoreMissing, syncFile } from "../lib/files.ts";
import { retry } from "../lib/retry.ts";
import type { EngineContext } from "./context.ts";
import { syncGuest } from "./files/guest_root.ts";
import { setFreezer } from "./frozen.ts";

/**
 * How long to retry freezing a container, and the delay between attempts, in milliseconds. The time is short,
 * because other containers that are paused together with this one stay paused meanwhile.
 */
const [FREEZE_MS, FREEZE_AGAIN_MS] = [5_000, 20];

/**
 * Pauses a container's task, with retries. A process cannot be frozen while it waits for disk I/O. With
 * cgroups v1, runc soon gives up on such a process and lets the container continue. Throws `unavailable` if
 * the retries fail too.
 */
export async function pauseTask(
  { tasks }: Pick<ContainerdClient, "tasks">,
  id: string,
  { signal }: { signal?: AbortSignal } = {},
): Promise<void> {
  await retry(() => tasks.pause({ containerId: id }, { signal }), {
    isRetryable: isBusy,
    giveUpAfterMs: FREEZE_MS,
    pause: () => sleep(FREEZE_AGAIN_MS, signal),
  }).catch((cause) => {
    if (!isBusy(cause)) throw cause;
    const reason = "a process in it keeps waiting for a disk; try again when that is less busy";
    throw cannot(`pause container "${id}"`, "unavailable", reason, { cause });
  });
}

/** Suspends or freezes a container's task, and then syncs the container's own disk. */
export async function parkTask(
  context: EngineContext,
  { id, vm, pid, status }: ContainerInfo,
  signal: AbortSignal,
): Promise<void> {
  const { client, io, vms, ownDisks } = context;
  if (status === "running" || status === "suspended") {
    const isSuspended = vm !== undefined && await vms.suspend(id, { pid, signal }) === undefined;
    if (vm !== undefined && !isSuspended) await syncGuest(id, context, signal);
    if (!isSuspended) await io.betweenExecStarts(id, () => pauseTask(client, id, { signal }), signal);
  }
  if (vm !== undefined) await syncFile(vms.diskPath(id)).catch(ignoreMissing);
  await ownDisks.sync(id);
}

/**
 * Resumes a paused task. Returns whether its cgroup was thawed already, which a watchdog does if it froze the
 * container at the same moment as runc.
 */
export async function resumeTask(
  { tasks, namespace }: Pick<ContainerdClient, "tasks" | "namespace">,
  id: string,
  { signal }: { signal?: AbortSignal } = {},
): Promise<{ wasThawed: boolean }> {
  try {
    await tasks.resume({ containerId: id }, { signal });
    return { wasThawed: false };
  } catch (error) {
    if (!reasonOf(error).includes("container not paused")) throw error;
    // containerd lists the task as paused until runc has resumed it.
    await setFreezer({ namespace, id }, { isOn: true });
    await tasks.resume({ containerId: id }, { signal });
    return { wasThawed: true };
  }
}

function isBusy(error: unknown): boolean {
  return reasonOf(error).includes("unable to freeze");
}
