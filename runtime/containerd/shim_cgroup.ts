/**
 * A cgroup for containerd and its shims. Shims outlive the agent, and in the cgroup of its service systemd would report each of them
 * as a left-over process at every restart.
 *
 * @module
 */
import { existsSync } from "node:fs";

/** Mount points of the hierarchies in which systemd tracks processes: with cgroups v2, in the hybrid layout, and with v1. */
const HIERARCHIES = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified", "/sys/fs/cgroup/systemd"];

/** Returns the name of the cgroup. It is not below that of the containers, all of whose children count as containers. */
export function shimCgroup(containerdNamespace: string): string {
  return `${containerdNamespace}-shims`;
}

/** Moves a process to the top-level cgroup `name`, which is created if necessary. Throws Deno's errors. */
export async function moveToCgroup(pid: number, name: string): Promise<void> {
  for (const file of await cgroupEntries(name)) {
    await Deno.writeTextFile(file, String(pid), { create: false });
  }
}

/** Creates the top-level cgroup `name` if necessary. Returns the files to which a pid is written to enter it. Throws Deno's errors. */
export async function cgroupEntries(name: string): Promise<string[]> {
  for (const path of pathsOf(name)) await Deno.mkdir(path, { recursive: true });
  return pathsOf(name).map((path) => `${path}/cgroup.procs`);
}

/** Removes the top-level cgroup `name` if it exists and has no processes. */
export async function removeIfEmpty(name: string): Promise<void> {
  // The kernel refuses to remove a cgroup with processes.
  await Promise.allSettled(pathsOf(name).map((path) => Deno.remove(path)));
}

function pathsOf(name: string): string[] {
  return HIERARCHIES.filter((root) => existsSync(`${root}/cgroup.procs`)).map((root) => `${root}/${name}`);
}
