import { GROWTH_WINDOW_MS, MIRROR_LIMIT } from "../../../../runtime/mirror/contract.ts";

/**
 * Fraction of a disk's remaining space that a volume may take within {@linkcode GROWTH_WINDOW_MS}, once the disk is
 * down to its reserve. It is half of what a mirror allows, so that the writers stop before the mirror does.
 */
const MAX_SHARE = 0.25;
/** A volume that takes less than this fraction of the reserve is never to blame. It waits if the disk is full. */
const MIN_SHARE = 0.05;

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
    const isExcessive = disk !== undefined && grownBytes > MIN_SHARE * disk.reserveBytes &&
      grownBytes > MAX_SHARE * (disk.freeBytes - MIRROR_LIMIT * disk.reserveBytes);
    // Count anew after a stop, so that the owner can start a workload to delete files.
    this.#base = disk === undefined || grownBytes <= 0 || isExcessive ? { bytes, atMs: nowMs } : base;
    this.#lastBytes = bytes;
    return isExcessive;
  }
}
