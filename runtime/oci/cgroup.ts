import { cannot, RuntimeError } from "../lib/errors.ts";
import { exists, readIfExists } from "../lib/files.ts";
import { CGROUP_ROOT } from "../lib/mounts.ts";

/**
 * Layout of the cgroups: legacy (v1), hybrid (v1 with an empty v2 hierarchy) or unified (v2).
 */
export type CgroupMode = "v1" | "hybrid" | "v2";

/** Cgroup features of this machine. */
export interface CgroupInfo {
  mode: CgroupMode;
  /** Whether swap can be limited. */
  hasSwapAccounting: boolean;
}

/**
 * Returns the layout of the cgroups and the mount point of the memory controller, given the content of `/proc/self/mountinfo`;
 * undefined without cgroups.
 *
 * @example
 * ```ts
 * import { cgroupMode } from "./cgroup.ts";
 * cgroupMode("30 23 0:26 / /sys/fs/cgroup rw,nosuid - cgroup2 cgroup2 rw"); // mode "v2" at /sys/fs/cgroup
 * ```
 */
export function cgroupMode(mountinfo: string): { mode: CgroupMode; memoryRoot: string } | undefined {
  let v2: string | undefined;
  let hasV1 = false;
  let memory: string | undefined;
  for (const line of mountinfo.split("\n")) {
    const [before, after] = line.split(" - ");
    if (after === undefined) continue;
    const mountPoint = before.split(" ")[4];
    const [type, , superOptions = ""] = after.split(" ");
    if (type === "cgroup2") v2 ??= mountPoint;
    if (type !== "cgroup") continue;
    hasV1 = true;
    if (superOptions.split(",").includes("memory")) memory ??= mountPoint;
  }
  if (hasV1) return { mode: v2 ? "hybrid" : "v1", memoryRoot: memory ?? "" };
  return v2 ? { mode: "v2", memoryRoot: v2 } : undefined;
}

/** Determines the cgroup features of this machine; undefined without cgroups. */
export async function readCgroupInfo(): Promise<CgroupInfo | undefined> {
  const found = cgroupMode(await Deno.readTextFile("/proc/self/mountinfo"));
  if (found === undefined) return undefined;
  const { mode, memoryRoot } = found;
  const hasSwapAccounting = mode === "v2"
    ? await unifiedSwapAccounting(memoryRoot, () => kernelCountsSwap())
    : await exists(`${memoryRoot}/memory.memsw.limit_in_bytes`);
  return { mode, hasSwapAccounting };
}

/**
 * Throws `precondition` with the remedy unless the kernel can limit memory. `mountinfo` is the content of
 * `/proc/self/mountinfo`. Like runc, this uses a cgroup v2 hierarchy at `root` if there is one, even if
 * another program has mounted a v1 hierarchy elsewhere.
 */
export async function requireMemoryCgroup(mountinfo: string, root = CGROUP_ROOT): Promise<void> {
  const controllers = await readIfExists(`${root}/cgroup.controllers`);
  const { mode, memoryRoot } = cgroupMode(mountinfo) ?? {};
  if (controllers === undefined ? mode !== "v2" && memoryRoot : /\bmemory\b/.test(controllers)) return;
  throw new RuntimeError(
    "precondition",
    "the kernel's memory cgroup is turned off; add cgroup_enable=memory to the kernel's command line " +
      "(on a Raspberry Pi, to the line in /boot/firmware/cmdline.txt), and reboot",
  );
}

/**
 * Reports whether swap can be limited in the cgroup v2 hierarchy at `root`. Checks a child cgroup, because the root cgroup has no
 * memory files. If there is no child cgroup yet (no systemd, no container), falls back to the callback `kernel`, which reports
 * whether the kernel accounts for swap.
 */
export async function unifiedSwapAccounting(root: string, kernel: () => Promise<boolean>): Promise<boolean> {
  for await (const { name, isDirectory } of Deno.readDir(root)) {
    if (!isDirectory || !await exists(`${root}/${name}/memory.max`)) continue;
    return await exists(`${root}/${name}/memory.swap.max`);
  }
  return await kernel();
}

/** Reports whether the kernel accounts for swap. Every kernel with swap support does, unless a boot parameter disables it. */
async function kernelCountsSwap(): Promise<boolean> {
  const isOff = /(^|\s)swapaccount=(0|n|off)(\s|$)/i.test(await Deno.readTextFile("/proc/cmdline"));
  return !isOff && await exists("/proc/swaps");
}

/** Device number of a disk. */
export interface BlockDevice {
  major: number;
  minor: number;
}

/**
 * Returns the disk that contains the file system of `path`. A partition is resolved to its disk, because the kernel
 * limits the I/O of whole disks only. Throws `precondition` for file systems that are not on a single disk, such as
 * btrfs and tmpfs.
 */
export async function blockDeviceOf(path: string): Promise<BlockDevice> {
  const { dev } = await Deno.stat(path);
  // Encoding of device numbers in glibc's gnu_dev_major and gnu_dev_minor.
  const [major, minor] = [(dev >>> 8) & 0xfff, (dev & 0xff) | ((dev >>> 12) & 0xfff00)];
  const dir = `/sys/dev/block/${major}:${minor}`;
  // In sysfs, a partition's directory is a subdirectory of its disk's directory.
  const disk = await readIfExists(`${dir}/partition`) === undefined ? dir : `${dir}/..`;
  const [, diskMajor, diskMinor] = /^(\d+):(\d+)/.exec(await readIfExists(`${disk}/dev`) ?? "") ?? [];
  if (diskMajor !== undefined) return { major: Number(diskMajor), minor: Number(diskMinor) };
  throw cannot(`limit I/O in "${path}"`, "precondition", "its file system is not on a single disk");
}
