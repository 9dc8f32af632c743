import { statSync } from "node:fs";
import type { OomCause } from "../engine.ts";
import { valueOf } from "../kernel/kernel_files.ts";
import type { MemoryCgroup } from "./cgroup.ts";

/**
 * Maximum number of containers whose out-of-memory kills are remembered. Beyond that, the oldest entries are
 * forgotten.
 */
const MAX_KNOWN = 4_096;
/**
 * Size of the largest allocation that can trigger an out-of-memory kill, assuming pages of 64 KiB. A cgroup's
 * peak usage can stay this far below its limit.
 */
const ALLOCATION_BYTES = 512 << 10;

interface Counters {
  /**
   * Inode of the cgroup's directory. It distinguishes the runs of a container, because each run has a new
   * cgroup.
   */
  inode: number;
  kills: number;
  /** How often the container has run out of memory because of its own limit. Only with cgroups v2. */
  ownOoms: number;
}

/** Finds out from the cgroups of containers whether the kernel has killed one of their processes for lack of memory, and why. */
export class OomKills {
  readonly #known = new Map<string, Counters>();

  constructor(private readonly containers: MemoryCgroup) {}

  /**
   * Returns the cause if the kernel has killed a process of the container for lack of memory since the last
   * call. The container's task must still exist.
   */
  take(id: string): OomCause | undefined {
    const cgroup = this.containers.child(id);
    const inode = statSync(cgroup.dir, { throwIfNoEntry: false })?.ino ?? 0;
    const events = cgroup.read(cgroup.isUnified ? "events" : "oom_control");
    const now = { inode, kills: valueOf(events, "oom_kill"), ownOoms: valueOf(events, "oom") };
    const known = this.#known.get(id);
    const before = known?.inode === inode ? known : { kills: 0, ownOoms: 0 };
    if (now.kills <= before.kills) return undefined;
    this.#known.set(id, now);
    if (this.#known.size > MAX_KNOWN) this.#known.delete(this.#known.keys().next().value!);
    const isOwn = cgroup.isUnified ? now.ownOoms > before.ownOoms : this.#hasFilledLimit(cgroup);
    return isOwn ? "limit" : "node";
  }

  /**
   * Estimates whether a container was killed at its own memory limit, rather than at the limit that all
   * containers share. cgroups v1 do not record this.
   *
   * The container's peak usage must have reached its own limit. That alone is not enough, because cached
   * files count towards the peak. So the other containers must also have left enough of the shared limit for
   * this container to reach its own.
   */
  #hasFilledLimit(cgroup: MemoryCgroup): boolean {
    const othersBytes = this.containers.measure().usedBytes - cgroup.measure().usedBytes;
    const peakBytes = Number(cgroup.read("max_usage_in_bytes")) + ALLOCATION_BYTES;
    return cgroup.limitBytes() <= Math.min(peakBytes, this.containers.limitBytes() - othersBytes);
  }
}
