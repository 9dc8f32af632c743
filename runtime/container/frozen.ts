/**
 * Containers that the watchdog (`watchdog.sh`) has frozen, because the mirrors of a volume do not answer.
 *
 * containerd still lists such a container as running, but runc takes it for paused, and hangs on it with cgroup
 * v1 while a process waits for the volume. So calls to the runtime wait for the thaw, and a kill bypasses it.
 *
 * The watchdog marks the container with an empty child cgroup. That mark tells its freeze from a backup's pause,
 * needs no disk, and is deleted with the task.
 *
 * @module
 */
import { existsSync } from "node:fs";
import { cgroupTree } from "../kernel/cgroups.ts";
import { hasEnded, readIfThere } from "../kernel/kernel_files.ts";
import { sleep } from "../lib/async.ts";
import { signalProcess } from "../lib/command.ts";
import { CGROUP_ROOT } from "../lib/mounts.ts";

/** Name of the watchdog that enforces the leases of volumes, the only one that freezes containers. */
export const VOLUME_WATCHDOG = "fence";
/** How long an operation waits for a thaw, in milliseconds. That is enough to drop a dead mirror. */
const THAW_WAIT_MS = 5_000;
const POLL_MS = 100;

/** A container in a containerd namespace. */
export interface ContainerName {
  namespace: string;
  id: string;
}

/** Returns the parent of the containers' cgroups, in the hierarchy that has a controller. */
export function parentCgroup(namespace: string, controller: "pids" | "freezer"): string {
  return `${CGROUP_ROOT}${isUnified() ? "" : `/${controller}`}/${namespace}`;
}

export function isFrozen({ namespace, id }: ContainerName): boolean {
  return existsSync(`${parentCgroup(namespace, "freezer")}/${id}/${markOf(VOLUME_WATCHDOG)}`);
}

/** Returns the name of the child cgroup with which a watchdog marks the containers that it has frozen. */
export function markOf(watchdog: string): string {
  return `frozen-by-${watchdog}`;
}

/** Waits for a limited time until a container is not frozen. Returns false if it still is. */
export async function awaitThaw(
  container: ContainerName,
  { timeoutMs = THAW_WAIT_MS, signal }: { timeoutMs?: number; signal?: AbortSignal },
): Promise<boolean> {
  for (const endMs = performance.now() + timeoutMs; isFrozen(container); await sleep(POLL_MS, signal)) {
    if (performance.now() >= endMs) return false;
  }
  return true;
}

/**
 * Kills a container as the watchdog would, if it is frozen, and returns whether it was. The thaw comes last, so
 * that the program cannot answer the requests that have queued up.
 */
export async function killIfFrozen(container: ContainerName): Promise<boolean> {
  if (!isFrozen(container)) return false;
  const cgroup = `${parentCgroup(container.namespace, "pids")}/${container.id}`;
  await writeIfThere(`${cgroup}/pids.max`, "0");
  for (const group of await cgroupTree(cgroup)) {
    for (const pid of (await readIfThere(`${group}/cgroup.procs`)).match(/\d+/g) ?? []) {
      signalProcess(Number(pid), "SIGKILL");
    }
  }
  await setFreezer(container, { isOn: false });
  return true;
}

/** Freezes or thaws a container's cgroup, without a mark and without waiting for its processes. */
export function setFreezer({ namespace, id }: ContainerName, { isOn }: { isOn: boolean }): Promise<void> {
  const cgroup = `${parentCgroup(namespace, "freezer")}/${id}`;
  return isUnified()
    ? writeIfThere(`${cgroup}/cgroup.freeze`, isOn ? "1" : "0")
    : writeIfThere(`${cgroup}/freezer.state`, isOn ? "FROZEN" : "THAWED");
}

function isUnified(): boolean {
  return existsSync(`${CGROUP_ROOT}/cgroup.controllers`);
}

async function writeIfThere(path: string, text: string): Promise<void> {
  await Deno.writeTextFile(path, text, { create: false }).catch((error) => {
    if (!hasEnded(error)) throw error;
  });
}
