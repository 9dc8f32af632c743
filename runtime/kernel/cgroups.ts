import { sleep } from "../lib/async.ts";
import { signalProcess } from "../lib/command.ts";
import { directories, isDirectory } from "../lib/files.ts";
import { CGROUP_ROOT } from "../lib/mounts.ts";
import { readIfThere } from "./kernel_files.ts";

/** Timeout for killed processes to leave their cgroup, in milliseconds. */
const CGROUP_TIMEOUT_MS = 5_000;

const CGROUP_INTERVAL_MS = 10;

/**
 * Kills all processes in a cgroup and its descendants, and removes these cgroups. Idempotent. Throws Deno's
 * errors.
 */
export async function removeCgroup(path: string): Promise<void> {
  const endMs = performance.now() + CGROUP_TIMEOUT_MS;
  for (;;) {
    const groups = await cgroupTree(path);
    if (groups.length === 0) return;
    let failure: unknown;
    for (const group of groups) {
      for (const pid of (await readIfThere(`${group}/cgroup.procs`)).split("\n")) {
        if (pid !== "") signalProcess(Number(pid), "SIGKILL");
      }
      try {
        await Deno.remove(group);
      } catch (error) {
        // A cgroup cannot be removed (EBUSY) until its processes have exited.
        if (!(error instanceof Deno.errors.NotFound)) failure = error;
      }
    }
    if (failure !== undefined && performance.now() > endMs) throw failure;
    await sleep(CGROUP_INTERVAL_MS);
  }
}

/** Returns a cgroup and its descendants, children before their parents; none if it does not exist. */
export async function cgroupTree(path: string): Promise<string[]> {
  const groups: string[] = [];
  for (const name of await directories(path)) groups.push(...await cgroupTree(`${path}/${name}`));
  return await isDirectory(path) ? [...groups, path] : groups;
}

/**
 * Returns the directories that can contain the cgroups of a containerd namespace. With cgroup v2, this is only `root`. With cgroup
 * v1, it is `root` and the mount point of each controller below it.
 */
export async function cgroupHierarchies(root = CGROUP_ROOT): Promise<string[]> {
  if (await readIfThere(`${root}/cgroup.controllers`) !== "") return [root];
  return [root, ...(await directories(root)).map((name) => `${root}/${name}`)];
}
