import { existsSync } from "node:fs";
import type { ContainerMetrics, ContainerUsage } from "../engine.ts";
import { sumOf, valueOf } from "../kernel/kernel_files.ts";
import type { OpenFileCache } from "../kernel/open_file_cache.ts";
import { unlessMissing } from "../lib/files.ts";
import { CGROUP_ROOT } from "../lib/mounts.ts";

/** Microseconds per clock tick, the unit of `cpuacct.stat`; fixed by the kernel's interface. */
const TICK_US = 10_000;

/** Resource usage of a container, as its cgroup reports it. */
export type CgroupUsage = Omit<ContainerMetrics, "atMs" | "pid" | "exitCode" | "isLast" | "ageMs">;

export interface CgroupMetricsOptions {
  /** The containerd namespace, which is the parent of the containers' cgroups. */
  namespace: string;
  root?: string;
  /** Keeps the files open between reads. By default, each read opens its file. */
  files?: OpenFileCache;
}

/**
 * Reads a container's resource usage from the counters of its cgroup, v1 or v2. This takes a tenth of the time
 * of a call to containerd. The methods throw if the cgroup has been removed or lacks a controller.
 */
export class CgroupMetrics {
  readonly #root: string;
  readonly #namespace: string;
  readonly #files: OpenFileCache | undefined;
  readonly #isUnified: boolean;

  constructor({ namespace, root = CGROUP_ROOT, files }: CgroupMetricsOptions) {
    this.#root = root;
    this.#namespace = namespace;
    this.#files = files;
    this.#isUnified = existsSync(`${root}/cgroup.controllers`);
  }

  /** Returns the metrics that containerd would report. */
  read(id: string): CgroupUsage {
    const isUnified = this.#isUnified;
    const cpu = this.#text(id, isUnified ? "cpu.stat" : "cpuacct.stat");
    // memory.peak needs Linux 5.19.
    const peak = this.#optionalText(id, isUnified ? "memory.peak" : "memory.max_usage_in_bytes");
    return {
      ...this.#totals(id),
      cpuUserUs: isUnified ? valueOf(cpu, "user_usec") : valueOf(cpu, "user") * TICK_US,
      cpuKernelUs: isUnified ? valueOf(cpu, "system_usec") : valueOf(cpu, "system") * TICK_US,
      memoryPeakBytes: Number(peak) || undefined,
      oomKills: valueOf(this.#text(id, isUnified ? "memory.events" : "memory.oom_control"), "oom_kill"),
    };
  }

  /** Returns the cgroup's part of a {@linkcode ContainerUsage}, in which cached files do not count as memory. */
  usage(id: string): Omit<ContainerUsage, "clockUs" | "networkInBytes" | "networkOutBytes"> {
    const cached = this.#isUnified ? /^(?:in)?active_file (\d+)$/gm : /^total_(?:in)?active_file (\d+)$/gm;
    const cachedBytes = sumOf(this.#text(id, "memory.stat"), cached);
    const { cpuUs, memoryBytes, ioReadBytes, ioWriteBytes, pids } = this.#totals(id);
    return {
      cpuUs,
      memoryBytes: Math.max(0, memoryBytes - cachedBytes),
      cachedBytes,
      diskReadBytes: ioReadBytes,
      diskWrittenBytes: ioWriteBytes,
      pids,
    };
  }

  #totals(id: string): Pick<CgroupUsage, "cpuUs" | "memoryBytes" | "ioReadBytes" | "ioWriteBytes" | "pids"> {
    const pids = Number(this.#text(id, "pids.current"));
    if (this.#isUnified) {
      const disk = this.#optionalText(id, "io.stat"); // The file is missing if the io controller is disabled.
      return {
        cpuUs: valueOf(this.#text(id, "cpu.stat"), "usage_usec"),
        memoryBytes: Number(this.#text(id, "memory.current")),
        ioReadBytes: sumOf(disk, /\brbytes=(\d+)/g),
        ioWriteBytes: sumOf(disk, /\bwbytes=(\d+)/g),
        pids,
      };
    }
    const disk = this.#text(id, "blkio.throttle.io_service_bytes_recursive");
    return {
      cpuUs: Math.floor(Number(this.#text(id, "cpuacct.usage")) / 1000),
      memoryBytes: Number(this.#text(id, "memory.usage_in_bytes")),
      ioReadBytes: sumOf(disk, /^\d+:\d+ Read (\d+)$/gm),
      ioWriteBytes: sumOf(disk, /^\d+:\d+ Write (\d+)$/gm),
      pids,
    };
  }

  #text(id: string, file: string): string {
    // With cgroups v1, each controller has its own hierarchy, and its name begins the names of its files.
    const hierarchy = this.#isUnified ? this.#root : `${this.#root}/${file.split(".")[0]}`;
    const path = `${hierarchy}/${this.#namespace}/${id}/${file}`;
    return this.#files?.read(path) ?? Deno.readTextFileSync(path);
  }

  #optionalText(id: string, file: string): string {
    return unlessMissing(() => this.#text(id, file)) ?? "";
  }
}
