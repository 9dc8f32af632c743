import { GROWTH_SHARE, GROWTH_WINDOW_MS } from "../../../../runtime/mirror/contract.ts";

/** The disk of a mirror's node. */
export interface MirrorDisk {
  freeBytes: number;
  reserveBytes: number;
}

/**
 * Decides whether a volume is using up the reserve of a mirror's disk. Only the volume's own growth counts, so a
 * volume that grows slowly continues on a disk that something else has filled.
 */
export class ReserveUse {
  /** The size from which the growth is counted, and since when. */
  #base?: { bytes: number; atMs: number };
  #lastBytes = Infinity;

  /** Records the space that each copy takes now. `disk` is absent if no disk is down to its reserve. */
  isExcessive(bytes: number, { disk, nowMs }: { disk?: MirrorDisk; nowMs: number }): boolean {
    const isExpired = this.#base === undefined || nowMs - this.#base.atMs > GROWTH_WINDOW_MS;
    const base = isExpired ? { bytes: this.#lastBytes, atMs: nowMs } : this.#base!;
    const grownBytes = bytes - base.bytes;
    const isExcessive = disk !== undefined && grownBytes > GROWTH_SHARE * disk.reserveBytes;
    // Count anew after a stop, so that the owner can start a workload to delete files.
    this.#base = disk === undefined || grownBytes <= 0 || isExcessive ? { bytes, atMs: nowMs } : base;
    this.#lastBytes = bytes;
    return isExcessive;
  }
}
