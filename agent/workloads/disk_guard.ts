/**
 * Total and free amount of one file system resource: bytes or inodes. All amounts in a `DiskGuard` use that
 * resource's unit.
 */
export interface Level {
  free: number;
  total: number;
}

/**
 * Fraction by which the node's free space must drop before a workload's disk usage is measured again.
 * Frequent measurements show when a workload grew, so that it is not blamed for a later drop that something
 * else caused.
 */
const STEP = 1 / 8;
/**
 * When free disk space drops, workloads are stopped only if they caused at least this fraction of the drop.
 * The second, higher fraction applies while the disk usage of some workloads is still being measured.
 */
const [MIN_BLAME, MIN_EARLY_BLAME] = [0.25, 0.5];
/**
 * A workload is stopped only if it would use up the remaining free space within this time at its current
 * rate, in milliseconds.
 */
const HORIZON_MS = 600_000;
/**
 * If less than this fraction of the disk's reserve is still free, growing workloads are stopped even if they
 * would need longer than {@linkcode HORIZON_MS} to fill the disk.
 */
const NEARLY_NONE = 0.1;
/**
 * Minimum growth of a workload's disk usage for it to be stopped, as a fraction of the disk space that must
 * stay free (the reserve).
 */
const MIN_GROWTH = 0.01;
/**
 * While the disk's free space is below the reserve, how long to wait for the measurement of a workload's disk
 * usage, in milliseconds. After that, its earlier growth rate is used instead.
 */
export const PATIENCE_MS = 2_000;
/**
 * Maximum ratio of the estimated growth of a workload's disk usage to the actual drop in the disk's free
 * space. A higher ratio means that the workload now writes more slowly, so the estimate is discarded.
 */
const MAX_OVERESTIMATE = 4;

/** The free space or inodes of a file system at one point in time. */
interface Reading {
  free: number;
  atMs: number;
}

/** What a `DiskGuard` knows about one workload's disk usage. */
interface DiskUsageRecord {
  /**
   * The time at which the last measurement of the workload's disk usage began, and the highest free space
   * seen on the disk since that time.
   */
  since: Reading;
  /**
   * Set while the workload's disk usage is being measured: when the measurement began, and how much free
   * space the disk had then.
   */
  measuring?: Reading;
  /** The workload's disk usage at the last measurement. Absent before the first. */
  used?: number;
  /** Growth of the workload's disk usage per millisecond, between the last two measurements. */
  rate: number;
  /**
   * The disk's free space and the workload's disk usage at an earlier time, against which the workload's
   * long-term growth is measured. That time is the last measurement at which the disk still had enough free
   * space, or the first measurement if it never had.
   */
  origin?: { free: number; used: number };
  /**
   * The fraction of the disk's drop in free space that this workload has caused. Set only if the last
   * measurement found that it is using up the space that must stay free.
   */
  blame?: number;
}

/**
 * Decides which workloads are using up a file system's reserve of bytes or inodes, and when to measure them.
 * Performs no I/O.
 *
 * Reading the free amount is cheap, but measuring a workload visits every file. So measurements are triggered
 * by drops in free space. Each workload's growth is compared with the drop between its own measurements, so
 * that a workload with millions of files does not delay decisions about the others.
 */
export class DiskGuard {
  readonly #reserveOf: (total: number) => number;
  readonly #accounts = new Map<string, DiskUsageRecord>();
  #now?: Reading;
  #reserve = 0;
  /**
   * Free space below which workloads that fill the disk are stopped. It starts at the disk's reserve, and
   * each stop lowers it to half of what is then free. The reason is that a stopped workload keeps its files,
   * so the free space stays low. With a fixed threshold, all other workloads would be stopped one after
   * another.
   */
  #threshold = Infinity;

  /**
   * `reserveOf` receives a disk's total bytes or inodes, and returns how many of them must stay free. If it
   * returns 0, no workload is stopped for filling the disk.
   */
  constructor(reserveOf: (total: number) => number) {
    this.#reserveOf = reserveOf;
  }

  /**
   * How many bytes or inodes were free at the last measurement, beyond the reserve that the disk must keep
   * free. Negative if the reserve is partly used, and infinite if there is no reserve.
   */
  get headroom(): number {
    return this.#reserve > 0 ? this.#now!.free - this.#reserve : Infinity;
  }

  /**
   * Whether at least half of the disk's reserve is still free. If so, there is time to delete unused images
   * before stopping a workload.
   */
  get canWait(): boolean {
    return this.headroom > -this.#reserve / 2;
  }

  /**
   * Records a measurement of the file system's free space or free inodes. `workloads` maps the id of every
   * workload to whether it is active, and so could have used some.
   */
  observe({ free, total }: Level, options: { nowMs: number; workloads: ReadonlyMap<string, boolean> }): void {
    const { nowMs, workloads } = options;
    const now = { free, atMs: nowMs };
    const before = this.#now ?? now;
    this.#now = now;
    this.#reserve = this.#reserveOf(total);
    this.#threshold = Math.min(
      this.#reserve,
      free >= this.#reserve ? free : Math.max(this.#threshold, free / 2),
    );
    for (const id of this.#accounts.keys()) if (!workloads.has(id)) this.#accounts.delete(id);
    for (const [id, isActive] of workloads) {
      const account = this.#accounts.getOrInsert(id, { since: before, rate: 0 });
      account.since = isActive ? { ...account.since, free: Math.max(account.since.free, free) } : now;
      if (!this.#isLow) account.blame = undefined;
    }
  }

  /**
   * Returns how much free disk space (or how many inodes) the disk has lost since a workload's usage was last
   * measured.
   */
  lostSince(id: string): number {
    return this.#accounts.get(id)!.since.free - this.#now!.free;
  }

  /**
   * Returns how urgently a workload's disk usage must be measured: `now` once the disk's free space is down
   * to the reserve, and `soon` after any other notable drop in free space.
   */
  urgency(id: string): "now" | "soon" | undefined {
    const { since } = this.#accounts.get(id)!;
    const lost = this.lostSince(id);
    if (this.#reserve === 0 || lost <= 0) return undefined;
    if (this.#isLow && since.free > this.#threshold && lost >= MIN_GROWTH * this.#reserve) return "now";
    return lost >= STEP * since.free ? "soon" : undefined;
  }

  /** Records that a measurement of a workload's disk usage begins. */
  begin(id: string): void {
    this.#accounts.get(id)!.measuring = this.#now;
  }

  /**
   * Records the result of measuring a workload's disk usage. `used` is undefined if the measurement failed.
   * Call `observe` with the disk's current free space before this method.
   */
  finish(id: string, used: number | undefined): void {
    const account = this.#accounts.get(id);
    if (account?.measuring === undefined) return;
    const { since, measuring } = account;
    account.measuring = undefined;
    if (used === undefined) return;
    const { free, atMs } = this.#now!;
    const lost = since.free - free;
    // Calculate how much the workload's disk usage has grown since its last measurement. At the first
    // measurement, all usage counts as growth, unless it is more than twice the drop in the disk's free
    // space. In that case the files must have existed before, for example in the workload's volumes.
    const growth = used - (account.used ?? (used <= 2 * lost ? 0 : used));
    const rate = growth / Math.max(1, atMs - since.atMs);
    const origin = this.headroom >= 0 ? { free, used } : account.origin ?? { free, used };
    // Blame a workload for filling the disk only if its disk usage has grown by a minimum amount. If another
    // program has already filled the disk, even one written block would be a large share of the latest drop
    // in free space.
    const minGrowth = MIN_GROWTH * this.#reserve;
    const isCause = growth >= minGrowth ||
      used - origin.used >= Math.max(minGrowth, MIN_BLAME * (origin.free - free));
    const isFilling = this.#isLow && growth > 0 && lost > 0 && isCause && this.#isThreat(rate);
    const blame = isFilling ? Math.min(1, growth / lost) : undefined;
    // Use the disk's free space from the start of this measurement as the baseline for the next one. A
    // baseline from its end would be too late, because the measurement may have missed files that were
    // written while it ran.
    this.#accounts.set(id, { since: measuring, used, rate, origin, blame });
  }

  /**
   * Returns the ids of the workloads to stop because they are filling the disk. These are the workload that
   * has recently used up the most space, and any that have used at least half as much.
   */
  judge(): string[] {
    if (!this.#isLow) return [];
    const accounts = [...this.#accounts];
    const shares = accounts.map(([id, account]) => ({ id, share: this.#shareOf(id, account) }));
    const isEarly = accounts.some(([, { measuring }]) => measuring !== undefined);
    const sum = shares.reduce((total, { share }) => total + share, 0);
    if (sum < (isEarly ? MIN_EARLY_BLAME : MIN_BLAME)) return [];
    const largest = Math.max(...shares.map(({ share }) => share));
    this.#threshold = this.#now!.free / 2;
    for (const [, account] of accounts) Object.assign(account, { blame: undefined, rate: 0 });
    return shares.filter(({ share }) => share >= largest / 2).map(({ id }) => id);
  }

  get #isLow(): boolean {
    return this.#reserve > 0 && this.#now!.free <= this.#threshold;
  }

  #isThreat(rate: number): boolean {
    const { free } = this.#now!;
    return free <= rate * HORIZON_MS || free <= NEARLY_NONE * this.#reserve;
  }

  /**
   * Returns the fraction of the disk's drop in free space that a workload has caused. If measuring the
   * workload's disk usage is taking long, estimates the fraction from its earlier growth rate.
   */
  #shareOf(id: string, { since, measuring, rate, blame }: DiskUsageRecord): number {
    const { atMs } = this.#now!;
    if (blame !== undefined || measuring === undefined || atMs - measuring.atMs < PATIENCE_MS) {
      return blame ?? 0;
    }
    const lost = this.lostSince(id);
    if (lost < MIN_GROWTH * this.#reserve || !this.#isThreat(rate)) return 0;
    const share = rate * (atMs - since.atMs) / lost;
    return share >= MIN_EARLY_BLAME && share <= MAX_OVERESTIMATE ? Math.min(1, share) : 0;
  }
}
