import type { MemoryGauge } from "../../runtime/engine.ts";
import { DEFAULT_RESERVATION_MIB } from "../spec/limits.ts";

/**
 * How long a container's measured memory usage is cached, in milliseconds. Without the cache, each of many
 * starts would measure all containers.
 */
const KEPT_MS = 1_000;

/** Measures how much memory a node has left for more workloads. */
export class FreeMemory {
  readonly #used = new Map<string, number>();
  #sinceMs = 0;

  constructor(private readonly gauge: MemoryGauge, private readonly steadyMs: () => number) {}

  /**
   * Returns a workload's memory usage in bytes, excluding the page cache. Returns zero if it is not running.
   */
  usedBy(id: string): number {
    if (this.steadyMs() - this.#sinceMs >= KEPT_MS) {
      this.#used.clear();
      this.#sinceMs = this.steadyMs();
    }
    return this.#used.getOrInsertComputed(id, () => this.gauge.usedBy(id));
  }

  /** Returns the memory that each of these workloads uses, in MiB by workload id; see {@linkcode usedBy}. */
  usedMib(ids: Iterable<string>): Record<string, number> {
    return Object.fromEntries(Array.from(ids, (id) => [id, Math.floor(this.usedBy(id) / 2 ** 20)]));
  }

  /**
   * Returns how much memory would be neither used nor reserved if the workloads in `without` were gone, in
   * bytes. `reservations` lists each workload's id and reserved bytes.
   *
   * The small default reservation is not held back for a running workload. It is only checked when the
   * workload starts.
   */
  leftBytes(reservations: Iterable<readonly [string, number]>, without: ReadonlySet<string>): number {
    let bytes = this.gauge.measure().freeBytes;
    for (const [id, reservedBytes] of reservations) {
      if (without.has(id)) bytes += this.usedBy(id);
      else if (reservedBytes > DEFAULT_RESERVATION_MIB * 2 ** 20) {
        bytes -= Math.max(0, reservedBytes - this.usedBy(id));
      }
    }
    return bytes;
  }

  /**
   * Returns the memory available to all workloads together, which is whatever other programs do not use, in
   * bytes.
   */
  totalBytes(): number {
    const { usedBytes, freeBytes } = this.gauge.measure();
    return Math.max(1, usedBytes + freeBytes);
  }
}
