/** Mount point of the cgroup v2 hierarchy, or the parent directory of the cgroup v1 hierarchies. */
export const CGROUP_ROOT = "/sys/fs/cgroup";
/**
 * Name of the cgroup for backup programs and other helpers, which is a sibling of the containers' cgroups.
 * The name is not a valid container id, so it cannot collide with one.
 */
export const BACKUP_CGROUP = "_backups";

/** A line of /proc/self/mountinfo; see proc_pid_mountinfo(5). */
export interface MountEntry {
  /** Device of the file system, `MAJOR:MINOR`. */
  device: string;
  /** The mount point. */
  path: string;
}

/**
 * Returns the mounts of this process, oldest first. Only reads /proc and never accesses a mount, so it cannot
 * block on a disk.
 */
export function readMounts(): MountEntry[] {
  return Deno.readTextFileSync("/proc/self/mountinfo").trimEnd().split("\n").map((line) => {
    const [, , device, , path] = line.split(" ");
    return {
      device,
      path: path.replace(/\\([0-7]{3})/g, (_, code) => String.fromCharCode(parseInt(code, 8))),
    };
  });
}
