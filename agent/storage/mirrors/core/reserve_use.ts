import { GROWTH_WINDOW_MS } from "../../../../runtime/mirror/contract.ts";

/**
 * Fractions of a disk's reserve. A volume's writers are stopped once it has taken `STOP_SHARE`. Since a writer can fill
 * the page cache faster than that is noticed, its writes fail at `LIMIT_SHARE`, before the mirror's own guard acts.
 */
const [STOP_SHARE, LIMIT_SHARE] = [0.15, 0.2];

/** The disk of a mirror's node. */
export interface MirrorDisk {
  /** Free space in excess of the reserve. Negative if a part of the reserve is in use. */
  headroomBytes: number;
  reserveBytes: number;
}

/**
 * Decides how much of the reserve of a mirror's disk a volume may use. Only the volume's own growth counts, so a
 * volume that grows slowly continues on a disk that something else has filled.
 */
export class ReserveUse {
  /** The size from which the growth is counted, and since when. */
  #base = { bytes: Infinity, atMs: -Infinity };
  #lastBytes = Infinity;
  /** Halved with each stop, so that a writer that is started again and again never gets the whole reserve. */
  #scale = 1;

  /**
   * Records the space that each copy takes now. Returns whether the volume's writers must be stopped, and how much
   * space each copy may take.
   */
  review(
    bytes: number,
    { disk: { headroomBytes, reserveBytes }, nowMs }: { disk: MirrorDisk; nowMs: number },
  ): { isExcessive: boolean; limitBytes: number } {
    if (headroomBytes >= 0 || nowMs - this.#base.atMs > GROWTH_WINDOW_MS) {
      this.#base = { bytes: headroomBytes >= 0 ? bytes + headroomBytes : this.#lastBytes, atMs: nowMs };
      this.#scale = 1;
    }
    // Other files may have taken the room that the volume had, and deleted files lower the base.
    if (headroomBytes < 0) {
      this.#base.bytes = Math.min(this.#base.bytes, bytes, Math.max(this.#lastBytes, bytes + headroomBytes));
    }
    const isExcessive = reserveBytes > 0 &&
      bytes - this.#base.bytes > STOP_SHARE * this.#scale * reserveBytes;
    if (isExcessive) {
      // Count anew, so that the owner can start a workload to delete files.
      this.#base = { bytes, atMs: nowMs };
      this.#scale /= 2;
    }
    this.#lastBytes = bytes;
    return { isExcessive, limitBytes: this.#base.bytes + LIMIT_SHARE * this.#scale * reserveBytes };
  }

  /** Records the space after the writers' stop. What they have added until then does not count against their next start. */
  noteStopped(bytes: number): void {
    this.#base.bytes = this.#lastBytes = bytes;
  }
}
