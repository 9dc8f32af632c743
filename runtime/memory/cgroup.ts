import { existsSync } from "node:fs";
import { readCounters, valueOf } from "../kernel/kernel_files.ts";
import { CGROUP_ROOT } from "../lib/mounts.ts";

/** The memory usage of a cgroup and its descendants, in bytes. */
export interface CgroupMemory {
  /** All memory except for the caches that the kernel can reclaim. Shared memory and tmpfs count as used. */
  usedBytes: number;
  anonymousBytes: number;
  /** Dirty page cache, which the kernel can reclaim only after writing it. */
  dirtyBytes: number;
}

/**
 * The memory controller of a cgroup, for cgroups v1 and v2. A cgroup that does not exist has no limit and
 * uses no memory.
 */
export class MemoryCgroup {
  private constructor(readonly dir: string, readonly isUnified: boolean) {}

  /** Returns the topmost cgroup that this process sees. It has a limit if the node is itself a container. */
  static top(root = CGROUP_ROOT): MemoryCgroup {
    const isUnified = existsSync(`${root}/cgroup.controllers`);
    return new MemoryCgroup(isUnified ? root : `${root}/memory`, isUnified);
  }

  child(name: string): MemoryCgroup {
    return new MemoryCgroup(`${this.dir}/${name}`, this.isUnified);
  }

  /** Returns the content of the file `memory.NAME`; empty if there is none. */
  read(name: string): string {
    return readCounters(`${this.dir}/memory.${name}`);
  }

  /**
   * Returns the memory limit in bytes, or Infinity if there is none. cgroups v1 report no limit as almost
   * 2⁶³.
   */
  limitBytes(): number {
    const bytes = parseInt(this.read(this.#limitName));
    return Number.isSafeInteger(bytes) ? bytes : Infinity;
  }

  /** Sets the memory limit, and waits until the kernel has reclaimed any excess. Throws Deno's errors. */
  async setLimit(bytes: number): Promise<void> {
    const none = this.isUnified ? "max" : "-1";
    const text = bytes === Infinity ? none : `${Math.floor(bytes)}`;
    await Deno.writeTextFile(`${this.dir}/memory.${this.#limitName}`, text, { create: false });
  }

  /**
   * Measures the cgroup's memory. cgroups v1 do not report how much kernel memory is cache. So all kernel
   * memory counts as cache, up to `kernelCacheBytes`, the machine's reclaimable kernel memory.
   */
  measure(kernelCacheBytes = Infinity): CgroupMemory {
    const stat = this.read("stat");
    const sum = (...keys: string[]) => keys.reduce((bytes, key) => bytes + valueOf(stat, key), 0);
    if (this.isUnified) {
      const cachedBytes = sum("active_file", "inactive_file", "slab_reclaimable");
      return {
        usedBytes: Math.max(0, Number(this.read("current")) - cachedBytes),
        anonymousBytes: sum("anon"),
        dirtyBytes: sum("file_dirty", "file_writeback"),
      };
    }
    const cachedBytes = sum("total_active_file", "total_inactive_file") +
      Math.min(kernelCacheBytes, Number(this.read("kmem.usage_in_bytes")));
    return {
      usedBytes: Math.max(0, Number(this.read("usage_in_bytes")) - cachedBytes),
      anonymousBytes: sum("total_rss"),
      dirtyBytes: sum("total_dirty", "total_writeback"),
    };
  }

  /**
   * Returns the number of major page faults in the cgroup and its descendants: how often a process had to
   * read a mapped page, such as its code, from disk.
   */
  majorFaults(): number {
    return valueOf(this.read("stat"), this.isUnified ? "pgmajfault" : "total_pgmajfault");
  }

  get #limitName(): string {
    return this.isUnified ? "max" : "limit_in_bytes";
  }
}
