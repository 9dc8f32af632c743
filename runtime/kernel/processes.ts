import { cgroupHierarchies } from "./cgroups.ts";
import { readIfThere } from "./kernel_files.ts";

/** Clock ticks per second in /proc; fixed by the kernel's interface. */
const TICKS_PER_SECOND = 100;
/** Index of the start time among the fields of /proc/PID/stat after the command name. The unit is ticks since boot; see proc(5). */
const START_FIELD = 19;
/** Index of the process group among the fields of /proc/PID/stat after the command name. */
const GROUP_FIELD = 2;

/**
 * Returns the host pid of the process that is PID 1 in a container. Returns undefined if the process has
 * exited or runs in a virtual machine. Reads only the kernel's files, so it works while the container's shim
 * hangs.
 */
export async function findInitProcess(namespace: string, id: string): Promise<number | undefined> {
  for (const hierarchy of await cgroupHierarchies()) {
    const pids = (await readIfThere(`${hierarchy}/${namespace}/${id}/cgroup.procs`)).split("\n");
    for (const pid of pids.filter((each) => each !== "")) {
      // `NSpid` lists the process's pid in the host's pid namespace, followed by its pid in each nested
      // namespace.
      const [, inside] = /^NSpid:\t\d+\t(\d+)$/m.exec(await readIfThere(`/proc/${pid}/status`)) ?? [];
      if (inside === "1") return Number(pid);
    }
  }
}

/**
 * Reports whether a process of the host belongs to a container, according to its cgroup. Throws an Error if the process does not
 * exist.
 *
 * Check each pid from containerd with this function before using it. Runtimes that run containers in virtual machines may report
 * the pid of an unrelated process of the host.
 */
export async function isProcessOf(containerId: string, pid: number): Promise<boolean> {
  if (pid <= 1) return false;
  const groups = await Deno.readTextFile(`/proc/${pid}/cgroup`);
  return groups.split("\n").some((line) => line.split("/").includes(containerId));
}

/**
 * Returns the id of the process group that the runtime created for an exec process. With runc this is the pid
 * of the process itself, and with crun the pid of a parent that has exited. Never returns the group of
 * another live process, such as a shim. Throws if the process does not exist.
 */
export async function ownGroupOf(pid: number): Promise<number> {
  const group = Number(statFields(await Deno.readTextFile(`/proc/${pid}/stat`))[GROUP_FIELD]);
  return group > 1 && await readIfThere(`/proc/${group}/stat`) === "" ? group : pid;
}

/**
 * Returns the age of a process in milliseconds, or undefined if it does not exist. Uses the monotonic clock CLOCK_BOOTTIME, which
 * also counts the time in system suspend.
 */
export function processAgeMs(pid: number): number | undefined {
  try {
    return parseAgeMs(Deno.readTextFileSync(`/proc/${pid}/stat`), Deno.readTextFileSync("/proc/uptime"));
  } catch {
    return undefined; // the process has exited
  }
}

/**
 * Calculates the age of a process in milliseconds from the contents of `/proc/PID/stat` and `/proc/uptime`. Returns undefined if
 * they are malformed.
 */
export function parseAgeMs(stat: string, uptime: string): number | undefined {
  const startMs = Number(statFields(stat)[START_FIELD]) * 1000 / TICKS_PER_SECOND;
  const nowMs = Number(uptime.split(" ")[0]) * 1000;
  const ageMs = Math.round(nowMs - startMs);
  return Number.isFinite(ageMs) ? Math.max(0, ageMs) : undefined;
}

/** Returns the fields of /proc/PID/stat after the command name, which is in parentheses and may contain any character. */
function statFields(stat: string): string[] {
  return stat.slice(stat.lastIndexOf(")") + 2).split(" ");
}
