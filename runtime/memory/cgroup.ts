import { existsSync } from "node:fs";
import { readCounters } from "../container/lost_processes.ts";
import { valueOf } from "../container/usage.ts";
import { CGROUP_ROOT } from "../lib/mounts.ts";

/** The memory of a cgroup and its descendants, bytes. */
export interface CgroupMemory {
  /** All but the caches that the kernel can reclaim. Shared memory and tmpfs count. */
  usedBytes: number;
  anonymousBytes: number;
  /** Cached files that the kernel can reclaim only after it has written them. */
  dirtyBytes: number;
}

/** The memory controller of a cgroup, with either version of cgroups. One that does not exist has no limit and uses nothing. */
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

  /** Returns the limit; Infinity for none, which cgroups v1 show as almost 2⁶³. */
  limitBytes(): number {
    const bytes = parseInt(this.read(this.#limitName));
    return Number.isSafeInteger(bytes) ? bytes : Infinity;
  }

  /** Sets the limit, and waits until the kernel has reclaimed what exceeds it. Throws Deno's errors. */
  async setLimit(bytes: number): Promise<void> {
    const none = this.isUnified ? "max" : "-1";
    const text = bytes === Infinity ? none : `${Math.floor(bytes)}`;
    await Deno.writeTextFile(`${this.dir}/memory.${this.#limitName}`, text, { create: false });
  }

  /**
   * Measures the cgroup. cgroups v1 do not tell how much of its kernel memory is cache, so all counts as such up to `kernelCacheBytes`,
   * the machine's reclaimable kernel memory.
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

  /** Returns how often its processes and those of its descendants have had to read a mapped page, such as their code, from a disk. */
  majorFaults(): number {
    return valueOf(this.read("stat"), this.isUnified ? "pgmajfault" : "total_pgmajfault");
  }

  get #limitName(): string {
    return this.isUnified ? "max" : "limit_in_bytes";
  }
}
