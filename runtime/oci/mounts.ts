import { INIT_PATH } from "./init_program.ts";
import type { SpecMount } from "./spec_types.ts";

/** Default size of /dev/shm, bytes, as in Docker. */
export const DEFAULT_SHM_BYTES = 67_108_864;

/** Host paths of the files that are mounted over the image's /etc/resolv.conf, /etc/hosts and /etc/hostname. */
export interface HostFiles {
  resolvConf: string;
  hosts: string;
  hostname: string;
}

/** Returns the default mounts of a container; `shmBytes` is the size of /dev/shm. */
export function containerMounts(
  { hostFiles, initProgram }: { hostFiles: HostFiles; initProgram?: string },
  shmBytes = DEFAULT_SHM_BYTES,
): SpecMount[] {
  const noExec = ["nosuid", "noexec", "nodev"];
  const mount = (destination: string, type: string, options: string[], source = type): SpecMount => ({
    destination,
    type,
    source,
    options,
  });
  // The files can be on a file system such as /run, whose options a user namespace may not clear.
  const bind = (destination: string, source: string) =>
    mount(destination, "bind", ["bind", "rprivate", ...noExec], source);
  return [
    mount("/proc", "proc", noExec),
    mount("/dev", "tmpfs", ["nosuid", "strictatime", "mode=755", "size=65536k"]),
    mount("/dev/pts", "devpts", ["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"]),
    mount("/dev/shm", "tmpfs", [...noExec, "mode=1777", `size=${Math.ceil(shmBytes / 1024)}k`], "shm"),
    mount("/dev/mqueue", "mqueue", noExec),
    mount("/sys", "sysfs", [...noExec, "ro"]),
    mount("/sys/fs/cgroup", "cgroup", [...noExec, "relatime", "ro"]),
    bind("/etc/resolv.conf", hostFiles.resolvConf),
    bind("/etc/hosts", hostFiles.hosts),
    bind("/etc/hostname", hostFiles.hostname),
    ...initProgram === undefined
      ? []
      : [mount(INIT_PATH, "bind", ["bind", "rprivate", "ro", "nosuid", "nodev"], initProgram)],
  ];
}

/** Paths in /proc and /sys that are hidden from containers, because they expose or affect the machine. */
export const MASKED_PATHS: readonly string[] = [
  "/proc/acpi",
  "/proc/asound",
  "/proc/interrupts",
  "/proc/kcore",
  "/proc/keys",
  "/proc/latency_stats",
  "/proc/sched_debug",
  "/proc/scsi",
  "/proc/timer_list",
  "/proc/timer_stats",
  "/sys/devices/virtual/powercap",
  "/sys/firmware",
];

/** Paths in /proc that are read-only in containers. */
export const READONLY_PATHS: readonly string[] = [
  "/proc/bus",
  "/proc/fs",
  "/proc/irq",
  "/proc/sys",
  "/proc/sysrq-trigger",
];
