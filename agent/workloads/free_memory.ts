import type { MemoryGauge } from "../../runtime/engine.ts";
import { DEFAULT_RESERVATION_MIB } from "../spec/limits.ts";

/** Time for which the measured use of a container is kept, milliseconds. Otherwise each of many starts would measure all containers. */
const KEPT_MS = 1_000;

/** Tells from measurements how much memory a node has left for further workloads. */
export class FreeMemory {
  readonly #used = new Map<string, number>();
  #sinceMs = 0;

  constructor(private readonly gauge: MemoryGauge, private readonly steadyMs: () => number) {}

  /** Returns the memory that a workload uses, without cached files, bytes; zero if it does not run. */
  usedBy(id: string): number {
    if (this.steadyMs() - this.#sinceMs >= KEPT_MS) {
      this.#used.clear();
      this.#sinceMs = this.steadyMs();
    }
    if (!this.#used.has(id)) this.#used.set(id, this.gauge.usedBy(id));
    return this.#used.get(id)!;
  }

  /** Like {@linkcode usedBy} for several workloads, in MiB by their ids. */
  usedMib(ids: Iterable<string>): Record<string, number> {
    return Object.fromEntries(Array.from(ids, (id) => [id, Math.floor(this.usedBy(id) / 2 ** 20)]));
  }

  /**
   * Returns the memory that is free and promised to no workload, once those in `without` have ended, bytes. `reservations` has the
   * reserved bytes of all workloads with their ids. The default reservation is no promise: it only covers a start.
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

  /** Returns the memory that other programs leave to all workloads together, bytes. */
  totalBytes(): number {
    const { usedBytes, freeBytes } = this.gauge.measure();
    return Math.max(1, usedBytes + freeBytes);
  }
}
