/**
 * A separate cgroup for containerd and its shims. Shims outlive the agent, so if they stayed in the cgroup of
 * the agent's service, systemd would report each shim as a left-over process at every restart.
 *
 * @module
 */
import { existsSync } from "node:fs";

/** Mount points of the hierarchies in which systemd tracks processes: with cgroups v2, in the hybrid layout, and with v1. */
const HIERARCHIES = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified", "/sys/fs/cgroup/systemd"];

/**
 * Returns the name of the cgroup for the shims. It is not below the containers' parent cgroup, because every
 * child of that cgroup counts as a container.
 */
export function shimCgroup(containerdNamespace: string): string {
  return `${containerdNamespace}-shims`;
}

/** Moves a process to the top-level cgroup `name`, which is created if necessary. Throws Deno's errors. */
export async function moveToCgroup(pid: number, name: string): Promise<void> {
  for (const file of await cgroupEntries(name)) {
    await Deno.writeTextFile(file, String(pid), { create: false });
  }
}

/**
 * Creates the top-level cgroup `name` if necessary. Returns the `cgroup.procs` files to which a pid must be
 * written to join the cgroup. Throws Deno's errors.
 */
export async function cgroupEntries(name: string): Promise<string[]> {
  for (const path of pathsOf(name)) await Deno.mkdir(path, { recursive: true });
  return pathsOf(name).map((path) => `${path}/cgroup.procs`);
}

/** Removes the top-level cgroup `name` if it exists and has no processes. */
export async function removeIfEmpty(name: string): Promise<void> {
  // Errors are ignored, because the kernel refuses to remove a cgroup that still has processes.
  await Promise.allSettled(pathsOf(name).map((path) => Deno.remove(path)));
}

function pathsOf(name: string): string[] {
  return HIERARCHIES.filter((root) => existsSync(`${root}/cgroup.procs`)).map((root) => `${root}/${name}`);
}
