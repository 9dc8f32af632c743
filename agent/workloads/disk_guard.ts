/** Size and free part of one resource of a file system: its bytes or its inodes. All amounts of a guard have that unit. */
export interface Level {
  free: number;
  total: number;
}

/** Fraction of the free amount after whose loss a workload is measured again. It limits how much old growth can be blamed. */
const STEP = 1 / 8;
/** Minimum share of a loss that workloads must have caused to be stopped, when all are measured and while some are not yet. */
const [MIN_BLAME, MIN_EARLY_BLAME] = [0.25, 0.5];
/** A workload is stopped only if it would use up the rest within this time at its current rate, in milliseconds. */
const HORIZON_MS = 600_000;
/** Fraction of the reserve. If less than this is free, {@linkcode HORIZON_MS} does not apply. */
const NEARLY_NONE = 0.1;
/** Fraction of the reserve by which a workload must have grown to be stopped. */
const MIN_GROWTH = 0.01;
/** Time for which a measurement is awaited below the reserve, in milliseconds. Afterwards, the workload's earlier rate counts. */
export const PATIENCE_MS = 2_000;
/** Factor by which the growth at a workload's earlier rate may exceed the loss. With more, the workload has slowed down. */
const MAX_OVERESTIMATE = 4;

/** The level at one time. */
interface Reading {
  free: number;
  atMs: number;
}

/** What a guard knows of a workload. */
interface Account {
  /** Start of the last measurement, with the most that was free since then. */
  since: Reading;
  /** Start of the measurement in progress. */
  measuring?: Reading;
  /** Result of the last measurement; absent before the first. */
  used?: number;
  /** Growth per millisecond between the last two measurements. */
  rate: number;
  /** The last measurement at which enough was free, or else the first. */
  origin?: { free: number; used: number };
  /** Share of the loss that it has caused; set if the last measurement found that it is using up the reserve. */
  blame?: number;
}

/**
 * Decides which workloads use up the reserve of one resource of a file system, and when to measure them. Performs no I/O. Reading the
 * level is cheap, but a measurement visits every file. So a loss triggers measurements, and each workload is compared with the loss
 * between its own ones, so that a workload with millions of files delays no decision about others.
 */
export class DiskGuard {
  readonly #reserveOf: (total: number) => number;
  readonly #accounts = new Map<string, Account>();
  #now?: Reading;
  #reserve = 0;
  /**
   * Free amount below which the next workloads are stopped. A stopped workload keeps its files, so each stop lowers this from the reserve
   * to half of what is free. Otherwise, all workloads would be stopped in a row.
   */
  #threshold = Infinity;

  /** `reserveOf` returns the amount that is kept free of a total; 0 for no check. */
  constructor(reserveOf: (total: number) => number) {
    this.#reserveOf = reserveOf;
  }

  /** Free amount beyond the reserve at the last reading; negative below it, and infinite without a reserve. */
  get headroom(): number {
    return this.#reserve > 0 ? this.#now!.free - this.#reserve : Infinity;
  }

  /** Whether half of the reserve is left, so that a stop can wait for the deletion of garbage. */
  get canWait(): boolean {
    return this.headroom > -this.#reserve / 2;
  }

  /** Records the level. `workloads` has the ids of all workloads, and for each whether it can have caused a loss. */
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
      const account = this.#accounts.get(id) ?? { since: before, rate: 0 };
      this.#accounts.set(id, account);
      account.since = isActive ? { ...account.since, free: Math.max(account.since.free, free) } : now;
      if (!this.#isLow) account.blame = undefined;
    }
  }

  /** Returns by how much the free amount has decreased since a workload was last measured. */
  lostSince(id: string): number {
    return this.#accounts.get(id)!.since.free - this.#now!.free;
  }

  /** Returns how urgently a workload must be measured: `now` once the reserve is reached, `soon` after another notable loss. */
  urgency(id: string): "now" | "soon" | undefined {
    const { since } = this.#accounts.get(id)!;
    const lost = this.lostSince(id);
    if (this.#reserve === 0 || lost <= 0) return undefined;
    if (this.#isLow && since.free > this.#threshold && lost >= MIN_GROWTH * this.#reserve) return "now";
    return lost >= STEP * since.free ? "soon" : undefined;
  }

  /** Records that the measurement of a workload begins. */
  begin(id: string): void {
    this.#accounts.get(id)!.measuring = this.#now;
  }

  /** Records the result of a measurement, or undefined if it has failed. The level must have been observed since it ended. */
  finish(id: string, used: number | undefined): void {
    const account = this.#accounts.get(id);
    if (account?.measuring === undefined) return;
    const { since, measuring } = account;
    account.measuring = undefined;
    if (used === undefined) return;
    const { free, atMs } = this.#now!;
    const lost = since.free - free;
    // A workload that is much larger than the loss at its first measurement had these files before, for example in its volumes.
    const growth = used - (account.used ?? (used <= 2 * lost ? 0 : used));
    const rate = growth / Math.max(1, atMs - since.atMs);
    const origin = this.headroom >= 0 ? { free, used } : account.origin ?? { free, used };
    // On a disk that another program has filled, any block is a large share of the last loss.
    const minGrowth = MIN_GROWTH * this.#reserve;
    const isCause = growth >= minGrowth ||
      used - origin.used >= Math.max(minGrowth, MIN_BLAME * (origin.free - free));
    const isFilling = this.#isLow && growth > 0 && lost > 0 && isCause && this.#isThreat(rate);
    const blame = isFilling ? Math.min(1, growth / lost) : undefined;
    // The level at the start, because the measurement may have missed what was written meanwhile.
    this.#accounts.set(id, { since: measuring, used, rate, origin, blame });
  }

  /** Returns the ids of the workloads to stop: the one with the largest share of the loss, and those with at least half as much. */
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

  /** Returns a workload's share of the loss. If its measurement takes long, that is estimated from its earlier rate. */
  #shareOf(id: string, { since, measuring, rate, blame }: Account): number {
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
