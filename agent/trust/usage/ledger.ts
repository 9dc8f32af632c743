import type { ProofBody } from "../proof/body.ts";
import type { NameOwners } from "./owners.ts";
import {
  DAY_MS,
  emptyHours,
  emptyUsage,
  type Figure,
  FIGURES,
  HOUR_MS,
  HOURS_PER_DAY,
  RETENTION_MS,
  startOf,
  type UsageBody,
} from "./record.ts";

/**
 * Maximum number of names with a record of their own, for one node and day. Further names are added up under the
 * pattern of their scope, such as "acme-*", or else as {@linkcode OTHER_NAMES}.
 */
export const MAX_NAMES_PER_DAY = 10_000;
export const OTHER_NAMES = "(others)";

/** Whom usage is counted for: a name, and one of its successive owners. */
export interface Account {
  name: string;
  ownedSinceMs: number;
}

/** The values of a proof from which the usage until the next proof is calculated. */
export type Reading = Pick<
  ProofBody,
  | "generation"
  | "started_at_ms"
  | "seq"
  | "at_ms"
  | "wall_ms"
  | "cpu_us"
  | "memory_bytes"
  | "measured"
  | "milli_cpus"
  | "memory_limit_bytes"
>;

/** Reports whether two proofs of a workload describe the same run. */
export function isSameRun(previous: Reading | undefined, next: Reading): previous is Reading {
  return previous?.generation === next.generation && previous.started_at_ms === next.started_at_ms;
}

/** The stored form of a {@linkcode Ledger}. */
export interface LedgerState {
  /** Start of the oldest day whose sums can still grow. */
  openFromMs: number;
  /** The sums of the days since `openFromMs`. */
  open: UsageBody[];
  /** For each account, the newest day before `openFromMs` that has a record. */
  lastDays: [account: string, dayMs: number][];
}

/** The hourly sums of one node that can still grow. Has no side effects. */
export class Ledger {
  #openFromMs: number;
  readonly #nodeId: string;
  /** The sums by day and account. */
  readonly #days = new Map<number, Map<string, UsageBody>>();
  readonly #lastDays: Map<string, number>;
  readonly #owners: Pick<NameOwners, "patternOf">;

  constructor(
    nodeId: string,
    { openFromMs, open, lastDays }: LedgerState,
    owners: Pick<NameOwners, "patternOf">,
  ) {
    this.#nodeId = nodeId;
    this.#owners = owners;
    this.#openFromMs = openFromMs;
    this.#lastDays = new Map(lastDays);
    for (const body of open) this.#day(body.day_ms).set(keyOf(body), body);
  }

  get openFromMs(): number {
    return this.#openFromMs;
  }

  get state(): LedgerState {
    const open = [...this.#days.values()].flatMap((day) => [...day.values()]);
    return { openFromMs: this.#openFromMs, open, lastDays: [...this.#lastDays] };
  }

  /** Counts what a workload has used between two consecutive proofs. `previous` is absent for its first proof. */
  addProof(account: Account, { previous, next }: { previous?: Reading; next: Reading }): void {
    const before = isSameRun(previous, next) ? previous : undefined;
    // After final values, the workload has exited or its microVM is suspended, although `wall_ms` may grow.
    const runningMs = before?.measured === "last" ? 0 : Math.max(0, next.wall_ms - (before?.wall_ms ?? 0));
    const sizes = [before, next].filter((each) => each?.measured === "live").map((each) =>
      each!.memory_bytes
    );
    const memoryBytes = sizes.reduce((sum, bytes) => sum + bytes, 0) / sizes.length || 0;
    // An exit can be recorded late, so the time is counted forward from the earlier measurement.
    const fromMs = Math.min(before?.at_ms ?? Infinity, next.at_ms - runningMs);
    const span = runningMs > 0 ? { fromMs, toMs: fromMs + runningMs } : { fromMs: next.at_ms };
    this.add(account, {
      ...span,
      running_ms: runningMs,
      cpu_us: Math.max(0, next.cpu_us - (before?.cpu_us ?? 0)),
      memory_kib_s: Math.round(memoryBytes / 1_024 * runningMs / 1_000),
      reserved_cpu_ms: Math.round(next.milli_cpus * runningMs / 1_000),
      reserved_memory_kib_s: Math.round(next.memory_limit_bytes / 1_024 * runningMs / 1_000),
    });
  }

  /**
   * Spreads amounts evenly over the hours of a time span, or adds them at `fromMs` if there is no `toMs`. The
   * share of a day that is closed goes to the first open hour.
   */
  add(account: Account, used: { fromMs: number; toMs?: number } & Partial<Record<Figure, number>>): void {
    const { fromMs, toMs = fromMs + 1, ...amounts } = used;
    const shareUntil = (atMs: number) => Math.min(1, (atMs - fromMs) / (toMs - fromMs));
    let hourMs = Math.max(startOf(fromMs, HOUR_MS), this.#openFromMs);
    for (let counted = 0; counted < 1; hourMs += HOUR_MS) {
      const share = shareUntil(hourMs + HOUR_MS);
      for (const [figure, amount] of Object.entries(amounts) as [Figure, number][]) {
        const part = Math.round(amount * share) - Math.round(amount * counted);
        if (part > 0) this.#body(account, hourMs)[figure][hourOf(hourMs)] += part;
      }
      counted = share;
    }
  }

  /** Sets the size of a volume for the hour of `atMs`, if that hour is open. */
  setVolume(account: Account, { id, kib, atMs }: { id: string; kib: number; atMs: number }): void {
    if (kib === 0 || atMs < this.#openFromMs) return;
    const { volumes } = this.#body(account, atMs);
    if (!volumes.some((each) => each.id === id)) volumes.push({ id, kib: emptyHours() });
    volumes.find((each) => each.id === id)!.kib[hourOf(startOf(atMs, HOUR_MS))] = kib;
  }

  /** Moves the sums of the hours after `nowMs`, which were counted while the clock was ahead, back by `byMs`. */
  moveBack({ nowMs, byMs }: { nowMs: number; byMs: number }): void {
    for (const body of this.state.open) {
      const account = { name: body.name, ownedSinceMs: body.owned_since_ms };
      if (body.day_ms > nowMs) this.#days.delete(body.day_ms);
      for (let hour = 0; hour < HOURS_PER_DAY; hour++) {
        const hourMs = body.day_ms + hour * HOUR_MS;
        if (hourMs <= nowMs) continue;
        const atMs = Math.min(nowMs, hourMs + HOUR_MS - 1 - byMs);
        this.add(account, {
          fromMs: atMs,
          ...Object.fromEntries(FIGURES.map((each) => [each, body[each][hour]])),
        });
        for (const { id, kib } of body.volumes) this.setVolume(account, { id, kib: kib[hour], atMs });
        for (const hours of [...FIGURES.map((each) => body[each]), ...body.volumes.map(({ kib }) => kib)]) {
          hours[hour] = 0;
        }
      }
    }
  }

  /** Returns the sums of an open day, each linked to the previous record of its account. */
  bodiesOf(dayMs: number): UsageBody[] {
    const earlier = [...this.#days].filter(([each]) => each < dayMs).sort(([a], [b]) => b - a);
    return Array.from(this.#days.get(dayMs) ?? [], ([key, body]) => {
      const prevDayMs = earlier.find(([, day]) => day.has(key))?.[0] ?? this.#lastDays.get(key) ?? 0;
      return { ...body, prev_day_ms: prevDayMs < dayMs ? prevDayMs : 0 };
    });
  }

  /** Forgets the sums of the days before `dayMs`, which have been written for the last time. */
  closeBefore(dayMs: number): void {
    for (const [each, day] of [...this.#days].filter(([each]) => each < dayMs).sort(([a], [b]) => a - b)) {
      for (const key of day.keys()) this.#lastDays.set(key, each);
      this.#days.delete(each);
    }
    for (const [key, lastMs] of this.#lastDays) if (lastMs < dayMs - RETENTION_MS) this.#lastDays.delete(key);
    this.#openFromMs = Math.max(this.#openFromMs, dayMs);
  }

  #body({ name, ownedSinceMs }: Account, atMs: number): UsageBody {
    const dayMs = startOf(atMs, DAY_MS);
    const day = this.#day(dayMs);
    const wanted = { name, owned_since_ms: ownedSinceMs };
    const fits = day.size < MAX_NAMES_PER_DAY || day.has(keyOf(wanted));
    const sum = fits ? name : this.#owners.patternOf(name);
    const owner = sum === undefined ? { name: OTHER_NAMES, owned_since_ms: 0 } : { ...wanted, name: sum };
    const empty = () => emptyUsage({ node: this.#nodeId, ...owner, day_ms: dayMs, prev_day_ms: 0 });
    return day.getOrInsertComputed(keyOf(owner), empty);
  }

  #day(dayMs: number): Map<string, UsageBody> {
    return this.#days.getOrInsertComputed(dayMs, () => new Map());
  }
}

function keyOf({ name, owned_since_ms }: Pick<UsageBody, "name" | "owned_since_ms">): string {
  return `${owned_since_ms} ${name}`;
}

function hourOf(hourMs: number): number {
  return hourMs % DAY_MS / HOUR_MS;
}
