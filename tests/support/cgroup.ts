import { existsSync } from "node:fs";
import { until } from "./until.ts";

const ROOT = "/sys/fs/cgroup";

/** Identifies a container's cgroup. */
export interface CgroupOf {
  /** Namespace of containerd, which is the parent cgroup. */
  namespace: string;
  id: string;
}

/** Limits of a container in the kernel. */
export interface CgroupLimits {
  cpuQuotaUs: number;
  cpuPeriodUs: number;
  /** Relative share under contention, in the units of v2 or v1. */
  cpuWeight?: number;
  cpuShares?: number;
  memoryBytes: number;
  /** Swap in addition to the memory; absent without swap accounting. */
  swapBytes?: number;
  pids: number;
}

/** Reports whether this machine uses only cgroup v2. */
export function isUnified(): boolean {
  return readIfThere(`${ROOT}/cgroup.controllers`) !== undefined;
}

/** Returns the path of a file of a container's cgroup. With cgroup v1 each controller has its own hierarchy. */
export function cgroupFile(of: CgroupOf, place: { controller: string; file: string }): string {
  const hierarchy = isUnified() ? ROOT : `${ROOT}/${place.controller}`;
  return `${hierarchy}/${of.namespace}/${of.id}/${place.file}`;
}

/** Reads a file of a container's cgroup; undefined if it is missing. */
export function readCgroup(of: CgroupOf, place: { controller: string; file: string }): string | undefined {
  return readIfThere(cgroupFile(of, place))?.trim();
}

/** Reads the limits of a container from the kernel. Throws if there is no such cgroup. */
export function readCgroupLimits(of: CgroupOf): CgroupLimits {
  const read = (controller: string, file: string): string => {
    const text = readCgroup(of, { controller, file });
    if (text === undefined) throw new Error(`cgroup of "${of.id}": there is no ${file}`);
    return text;
  };
  const pids = Number(read("pids", "pids.max"));
  if (isUnified()) {
    const [cpuQuotaUs, cpuPeriodUs] = read("cpu", "cpu.max").split(" ").map(Number);
    const swap = readCgroup(of, { controller: "memory", file: "memory.swap.max" });
    const memoryBytes = Number(read("memory", "memory.max"));
    const cpuWeight = Number(read("cpu", "cpu.weight"));
    return { cpuQuotaUs, cpuPeriodUs, cpuWeight, memoryBytes, ...swap && { swapBytes: Number(swap) }, pids };
  }
  const memoryBytes = Number(read("memory", "memory.limit_in_bytes"));
  const both = readCgroup(of, { controller: "memory", file: "memory.memsw.limit_in_bytes" });
  return {
    cpuQuotaUs: Number(read("cpu", "cpu.cfs_quota_us")),
    cpuPeriodUs: Number(read("cpu", "cpu.cfs_period_us")),
    cpuShares: Number(read("cpu", "cpu.shares")),
    memoryBytes,
    ...both && { swapBytes: Number(both) - memoryBytes },
    pids,
  };
}

/** Returns the directory of a top-level cgroup in the hierarchy that counts CPU time. */
export function cpuCgroupDir(name: string): string {
  return `${ROOT}/${isUnified() ? "" : "cpuacct/"}${name}`;
}

/** Returns the CPU time of a cgroup and its children, with their ended processes; zero if the cgroup does not exist. */
export function cpuSecondsOf(dir: string): number {
  if (!isUnified()) return Number(readUnlessGone(`${dir}/cpuacct.usage`)) / 1e9;
  return Number(/usage_usec (\d+)/.exec(readUnlessGone(`${dir}/cpu.stat`))?.[1] ?? 0) / 1e6;
}

/** Moves a process into the cgroup with this directory, unless it has ended. */
export function enterCgroup(dir: string, pid: number): void {
  try {
    Deno.writeTextFileSync(`${dir}/cgroup.procs`, `${pid}`);
  } catch (error) {
    if (existsSync(`/proc/${pid}`)) throw error;
  }
}

/** Returns the processes in the cgroup with this directory and in its children; none if it is gone. */
export function cgroupPids(dir: string): number[] {
  return [dir, ...childCgroups(dir)]
    .flatMap((each) => readUnlessGone(`${each}/cgroup.procs`).match(/\d+/g) ?? []).map(Number);
}

/** Removes a cgroup without children, after it has moved its processes into the cgroup with the directory `heir`. */
export async function removeCgroup(dir: string, { heir }: { heir: string }): Promise<void> {
  await until(`${dir} is removed`, () => {
    for (const pid of cgroupPids(dir)) enterCgroup(heir, pid);
    return Deno.remove(dir).then(() => true, () => false); // busy while a process ends
  });
}

/** Like {@linkcode removeCgroup}, but also removes the cgroup's descendants. */
export async function removeCgroupTree(dir: string, { heir }: { heir: string }): Promise<void> {
  for (const child of childCgroups(dir)) await removeCgroupTree(child, { heir });
  await removeCgroup(dir, { heir });
}

/** Reads a file of a process or a cgroup; empty if that has ended. */
export function readUnlessGone(path: string): string {
  try {
    return Deno.readTextFileSync(path);
  } catch {
    return ""; // ENODEV and ESRCH have no error class
  }
}

function childCgroups(dir: string): string[] {
  try {
    return [...Deno.readDirSync(dir)].filter((entry) => entry.isDirectory).map(({ name }) =>
      `${dir}/${name}`
    );
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return [];
    throw error;
  }
}

function readIfThere(path: string): string | undefined {
  try {
    return Deno.readTextFileSync(path);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return undefined;
    throw error;
  }
}
