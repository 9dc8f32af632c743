/** Size and free space of the file system that contains the workloads' files, bytes. */
export interface DiskSpace {
  freeBytes: number;
  totalBytes: number;
}

/** Disk usage of a workload. */
export interface DiskUse {
  id: string;
  usedBytes: number;
  /** The workload's own limit; absent for none. */
  limitBytes?: number;
}

/** A workload that is near its disk limit, or must be stopped. */
export interface DiskFinding extends DiskUse {
  kind:
    /** The workload has used 90 % of its disk limit. */
    | "near-limit"
    /** The workload has exceeded its disk limit. */
    | "over-limit"
    /** Free disk space is below the reserve, and this workload's files have grown the most. */
    | "filling-disk";
}

/** Fraction of its disk limit at which a workload is reported as `near-limit`. */
const NEAR_LIMIT = 0.9;
/**
 * Intervals between measurements of the workloads' disk usage, in milliseconds. `FAST_INTERVAL_MS` is the minimum after a loss of
 * free space; `SLOW_INTERVAL_MS` applies otherwise.
 */
export const [FAST_INTERVAL_MS, SLOW_INTERVAL_MS] = [1_000, 60_000];
/** Interval between measurements while no workload has a disk limit and enough space is free, milliseconds. */
export const IDLE_INTERVAL_MS = 3_600_000;
/**
 * Minimum intervals between measurements as multiples of the last measurement's duration, to limit the overhead. `FAST_FACTOR`
 * applies after a loss of free space, `SLOW_FACTOR` otherwise.
 */
const [FAST_FACTOR, SLOW_FACTOR] = [10, 50];
/** Minimum share of a decrease in free space that a workload must have caused to be stopped for filling the disk. */
const MIN_BLAME = 0.25;
/**
 * Time horizon for filling the disk, in milliseconds. A workload is stopped only if it would fill the disk within this time at its
 * current growth rate.
 */
const HORIZON_MS = 600_000;
/**
 * Fraction of the disk reserve. If less than this is free, the workload that fills the disk is stopped regardless of
 * {@linkcode HORIZON_MS}.
 */
const NEARLY_NONE = 0.1;
/** Fraction of the disk reserve by which a workload must have grown to be stopped for filling the disk. */
const MIN_GROWTH = 0.01;

/**
 * Decides when to measure the disk usage of workloads, and which workloads exceed their limit or fill the disk. Performs no I/O.
 * Most measurements are triggered by a loss of free space, because reading the free space is much cheaper than a measurement.
 */
export class DiskGuard {
  /** Free-space threshold as a fraction of the disk size. Below it, the workload that fills the disk is stopped. */
  readonly #reserve: number;
  #last?: { atMs: number; tookMs: number; freeBytes: number; uses: ReadonlyMap<string, DiskUse> };
  /**
   * Free-space threshold for stopping the next workload, in bytes. Stopping a workload does not free disk space, so each stop
   * lowers the threshold to half of the current free space. Otherwise, all workloads would be stopped in a row. Reset once enough
   * space is free.
   */
  #thresholdBytes = Infinity;
  /** Free space when there last was enough, or at the first measurement, and the sizes of the workloads then or when they were first measured. */
  #origin?: { freeBytes: number; usedBytes: ReadonlyMap<string, number> };

  constructor(options: { reserve: number }) {
    this.#reserve = options.reserve;
  }

  /** Reports whether a measurement of the running workloads' disk usage is due. `limits` lists the workloads with a disk limit. */
  isDue(
    { freeBytes, totalBytes }: DiskSpace,
    { nowMs, limits }: { nowMs: number; limits: readonly { id: string; limitBytes: number }[] },
  ): boolean {
    const last = this.#last;
    if (last === undefined) return true;
    const isLow = freeBytes < 2 * this.#reserve * totalBytes;
    const elapsedMs = nowMs - last.atMs;
    const slowMs = limits.length > 0 || isLow ? SLOW_INTERVAL_MS : IDLE_INTERVAL_MS;
    if (elapsedMs >= Math.max(slowMs, SLOW_FACTOR * last.tookMs)) return true;
    const headrooms = limits.map(({ id, limitBytes }) => limitBytes - (last.uses.get(id)?.usedBytes ?? 0));
    const lostBytes = last.freeBytes - freeBytes;
    return lostBytes > 0 && lostBytes >= Math.min(isLow ? last.freeBytes / 4 : Infinity, ...headrooms) &&
      elapsedMs >= Math.max(FAST_INTERVAL_MS, FAST_FACTOR * last.tookMs);
  }

  /** Records a measurement. Returns the workloads that are near or beyond their limit, or fill the disk. */
  judge(
    { freeBytes, totalBytes }: DiskSpace,
    measured: { uses: readonly DiskUse[]; nowMs: number; tookMs: number },
  ): DiskFinding[] {
    const { uses, nowMs, tookMs } = measured;
    const before = this.#last;
    this.#last = { atMs: nowMs, tookMs, freeBytes, uses: new Map(uses.map((use) => [use.id, use])) };
    const findings = uses.flatMap(ownLimit);
    const reserveBytes = this.#reserve * totalBytes;
    if (freeBytes >= reserveBytes) this.#thresholdBytes = reserveBytes;
    const earlier = freeBytes >= reserveBytes ? undefined : this.#origin;
    const origin = this.#origin = {
      freeBytes: earlier?.freeBytes ?? freeBytes,
      usedBytes: new Map(uses.map(({ id, usedBytes }) => [id, earlier?.usedBytes.get(id) ?? usedBytes])),
    };
    if (before === undefined || freeBytes >= Math.min(reserveBytes, this.#thresholdBytes)) return findings;
    const lostBytes = before.freeBytes - freeBytes;
    const growth = growthIn(uses, { before: before.uses, lostBytes });
    const [top] = uses.toSorted((a, b) => growth(b) - growth(a));
    const isOver = findings.some(({ kind }) => kind === "over-limit");
    if (isOver || top === undefined || growth(top) <= 0) return findings;
    if (growth(top) < MIN_BLAME * lostBytes) return findings;
    // On a disk that another program has filled, any block is a large share of the loss since the last measurement.
    const minBytes = MIN_GROWTH * reserveBytes;
    const totalGrowth = top.usedBytes - origin.usedBytes.get(top.id)!;
    const isCause = totalGrowth >= Math.max(minBytes, MIN_BLAME * (origin.freeBytes - freeBytes));
    if (growth(top) < minBytes && !isCause) return findings;
    const fullInMs = freeBytes / growth(top) * (nowMs - before.atMs);
    if (fullInMs > HORIZON_MS && freeBytes > NEARLY_NONE * reserveBytes) return findings;
    this.#thresholdBytes = freeBytes / 2;
    return [...findings, { ...top, kind: "filling-disk" }];
  }
}

/**
 * Returns a function that estimates by how many bytes a workload's files have grown since the measurement `before`. A workload that it
 * does not include may have old files, for example in its volumes. Its growth is at most the part of the lost free space that the
 * growth of the others does not explain.
 */
function growthIn(
  uses: readonly DiskUse[],
  { before, lostBytes }: { before: ReadonlyMap<string, DiskUse>; lostBytes: number },
): (use: DiskUse) => number {
  const measured = ({ id, usedBytes }: DiskUse) => usedBytes - (before.get(id)?.usedBytes ?? usedBytes);
  const explainedBytes = uses.reduce((sum, use) => sum + Math.max(0, measured(use)), 0);
  const otherBytes = Math.max(0, lostBytes - explainedBytes);
  return (use) => before.has(use.id) ? measured(use) : Math.min(use.usedBytes, otherBytes);
}

function ownLimit(use: DiskUse): DiskFinding[] {
  const { usedBytes, limitBytes = Infinity } = use;
  if (usedBytes > limitBytes) return [{ ...use, kind: "over-limit" }];
  return usedBytes >= NEAR_LIMIT * limitBytes ? [{ ...use, kind: "near-limit" }] : [];
}
