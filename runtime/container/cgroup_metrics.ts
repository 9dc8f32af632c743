import { existsSync } from "node:fs";
import type { ContainerMetrics } from "../engine.ts";
import { sumOf, valueOf } from "./usage.ts";

const CGROUP_ROOT = "/sys/fs/cgroup";
/** Microseconds per clock tick, the unit of `cpuacct.stat`; fixed by the kernel's interface. */
const TICK_US = 10_000;

/** Resource usage of a container, as its cgroup reports it. */
export type CgroupUsage = Omit<ContainerMetrics, "atMs" | "pid" | "exitCode" | "isLast" | "ageMs">;

/** Reads the same counters of the kernel as the shim of runc and crun, which takes a tenth of the time of a call to containerd. */
export class CgroupMetrics {
  readonly #root: string;
  readonly #namespace: string;
  readonly #isUnified: boolean;

  constructor({ namespace, root = CGROUP_ROOT }: { namespace: string; root?: string }) {
    this.#root = root;
    this.#namespace = namespace;
    this.#isUnified = existsSync(`${root}/cgroup.controllers`);
  }

  /** Returns the metrics of a container. Throws an error if its cgroup has been removed or lacks a controller. */
  read(id: string): CgroupUsage {
    const path = `${this.#namespace}/${id}`;
    return this.#isUnified ? unifiedUsage(`${this.#root}/${path}`) : legacyUsage(this.#root, path);
  }
}

function legacyUsage(root: string, path: string): CgroupUsage {
  const read = (controller: string, file: string) =>
    Deno.readTextFileSync(`${root}/${controller}/${path}/${controller}.${file}`);
  const cpu = read("cpuacct", "stat");
  const disk = read("blkio", "throttle.io_service_bytes");
  return {
    cgroupVersion: 1,
    cpuUs: Math.floor(Number(read("cpuacct", "usage")) / 1000),
    cpuUserUs: valueOf(cpu, "user") * TICK_US,
    cpuKernelUs: valueOf(cpu, "system") * TICK_US,
    memoryBytes: Number(read("memory", "usage_in_bytes")),
    memoryPeakBytes: Number(read("memory", "max_usage_in_bytes")) || undefined,
    ioReadBytes: sumOf(disk, /^\d+:\d+ Read (\d+)$/gm),
    ioWriteBytes: sumOf(disk, /^\d+:\d+ Write (\d+)$/gm),
    pids: Number(read("pids", "current")),
    oomKills: valueOf(read("memory", "oom_control"), "oom_kill"),
  };
}

function unifiedUsage(path: string): CgroupUsage {
  const read = (file: string) => Deno.readTextFileSync(`${path}/${file}`);
  const readOptional = (file: string) => existsSync(`${path}/${file}`) ? read(file) : "";
  const cpu = read("cpu.stat");
  const disk = readOptional("io.stat"); // missing if the controller is off
  return {
    cgroupVersion: 2,
    cpuUs: valueOf(cpu, "usage_usec"),
    cpuUserUs: valueOf(cpu, "user_usec"),
    cpuKernelUs: valueOf(cpu, "system_usec"),
    memoryBytes: Number(read("memory.current")),
    memoryPeakBytes: Number(readOptional("memory.peak")) || undefined, // since Linux 5.19
    ioReadBytes: sumOf(disk, /\brbytes=(\d+)/g),
    ioWriteBytes: sumOf(disk, /\bwbytes=(\d+)/g),
    pids: Number(read("pids.current")),
    oomKills: valueOf(read("memory.events"), "oom_kill"),
  };
}
