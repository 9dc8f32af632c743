/** Where the hierarchy of cgroups v2 is mounted, or those of v1. */
export const CGROUP_ROOT = "/sys/fs/cgroup";
/** Name of the cgroup of backup programs and other helpers, beside those of the containers. It is no valid id of a container. */
export const BACKUP_CGROUP = "_backups";

/** A line of /proc/self/mountinfo; see proc_pid_mountinfo(5). */
export interface MountEntry {
  /** Device of the file system, `MAJOR:MINOR`. */
  device: string;
  /** The mount point. */
  path: string;
}

/** Returns the mounts of this process, the oldest first. Touches none of them, so it never waits for a disk. */
export function readMounts(): MountEntry[] {
  return Deno.readTextFileSync("/proc/self/mountinfo").trimEnd().split("\n").map((line) => {
    const [, , device, , path] = line.split(" ");
    return {
      device,
      path: path.replace(/\\([0-7]{3})/g, (_, code) => String.fromCharCode(parseInt(code, 8))),
    };
  });
}
