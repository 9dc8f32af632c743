import type { BlockDevice } from "./block_device.ts";
import type { CgroupInfo } from "./cgroup.ts";
import type { SpecResources } from "./spec_types.ts";

/** Period of the CPU quota, microseconds; the kernel's default. */
export const CPU_PERIOD_US = 100_000;

/** Minimum CPU quota that the kernel accepts, microseconds. */
export const MIN_CPU_QUOTA_US = 1_000;

/** CPU quota that means no limit. */
const UNLIMITED = -1;

/** Minimum CPU weight (`cpu.shares`) that the kernel accepts. */
export const MIN_CPU_SHARES = 2;
/** Maximum CPU weight (`cpu.shares`) that the kernel accepts. */
export const MAX_CPU_SHARES = 262_144;
/** Maximum CPU weight of cgroup v2 (`cpu.weight`) that the kernel accepts. */
const MAX_CPU_WEIGHT = 10_000;

/** Limits of a container that its cgroup enforces. */
export interface ResourceLimits {
  milliCpus: number;
  /** Whether the container may exceed `milliCpus` while CPUs are idle. */
  usesIdleCpus?: boolean;
  memoryBytes: number;
  /**
   * Memory reservation: below this size, the kernel reclaims the container's memory only as a last resort. None by
   * default.
   */
  memoryReservationBytes?: number;
  pidsLimit: number;
  /** Disk throughput limit for reads and for writes, bytes per second; unlimited by default. */
  diskBytesPerSecond?: number;
}

/**
 * Returns the cgroup settings for a container's limits. The CPU quota is the limit of its CPU time. The CPU shares are its weight
 * while containers compete for CPUs. `disks` have the container's files, and are required for a throughput limit.
 */
export function resources(
  limits: ResourceLimits,
  { cgroup, disks }: { cgroup: CgroupInfo; disks?: readonly BlockDevice[] },
): SpecResources {
  const shares = Math.min(
    Math.max(Math.round(limits.milliCpus * 1024 / 1000), MIN_CPU_SHARES),
    MAX_CPU_SHARES,
  );
  const quota = Math.round(limits.milliCpus * CPU_PERIOD_US / 1000);
  const memory: SpecResources["memory"] = { limit: limits.memoryBytes };
  if (limits.memoryReservationBytes !== undefined) memory.reservation = limits.memoryReservationBytes;
  // This limit covers memory and swap together. With the same value as the memory limit, it disables swap.
  if (cgroup.hasSwapAccounting) memory.swap = limits.memoryBytes;
  return {
    devices: DEFAULT_DEVICES.map((device) => ({ ...device })),
    memory,
    cpu: {
      shares,
      quota: limits.usesIdleCpus ? UNLIMITED : Math.max(quota, MIN_CPU_QUOTA_US),
      period: CPU_PERIOD_US,
    },
    pids: { limit: limits.pidsLimit },
    ...(limits.diskBytesPerSecond !== undefined && disks &&
      { blockIO: throttle(disks, limits.diskBytesPerSecond) }),
    ...(cgroup.mode === "v2" && { unified: unifiedSettings(shares) }),
  };
}

/**
 * Returns a container's cgroup settings for its next start. After a reboot, the device number of the disk and the version of the
 * cgroups can differ.
 */
export function renewedResources(
  { unified: _, ...before }: SpecResources,
  { cgroup, disks }: { cgroup: CgroupInfo; disks?: readonly BlockDevice[] },
): SpecResources {
  const [limit] = before.blockIO?.throttleReadBpsDevice ?? [];
  return {
    ...before,
    ...(limit !== undefined && disks && { blockIO: throttle(disks, limit.rate) }),
    ...(cgroup.mode === "v2" && { unified: unifiedSettings(before.cpu.shares) }),
  };
}

/**
 * Returns settings that only cgroup v2 has. The CPU weight is proportional to the shares. runc 1.3.2 and later would derive one from the
 * shares that is not, so that a container with twice the CPUs of another would get only 1.7 times its CPU time.
 */
function unifiedSettings(shares: number): SpecResources["unified"] {
  return { "cpu.weight": `${Math.max(1, Math.round(shares * MAX_CPU_WEIGHT / MAX_CPU_SHARES))}` };
}

function throttle(disks: readonly BlockDevice[], rate: number): SpecResources["blockIO"] {
  const limits = () => disks.map(({ major, minor }) => ({ major, minor, rate }));
  return { throttleReadBpsDevice: limits(), throttleWriteBpsDevice: limits() };
}

/**
 * Permitted devices: null, zero, full, random, urandom, tty, console, ptmx, pts/*. These are the devices that
 * the runtime creates in /dev.
 */
export const DEFAULT_DEVICES: SpecResources["devices"] = [
  { allow: false, access: "rwm" },
  ...[[1, 3], [1, 5], [1, 7], [1, 8], [1, 9], [5, 0], [5, 1], [5, 2]].map(([major, minor]) => ({
    allow: true,
    type: "c",
    major,
    minor,
    access: "rwm",
  })),
  { allow: true, type: "c", major: 136, access: "rwm" },
];
