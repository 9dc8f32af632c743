import type { AuditEntry, NewEntry } from "../../rpc/audit_entry.ts";

/** Interval at which the repeats of a call are written to the audit log as one entry, in milliseconds. */
export const REPEAT_PERIOD_MS = 60_000;
/** Placeholder for the address and the call name in the entry for all kinds of calls beyond a client's maximum. */
const OTHERS = "others";

/** The repeats of a call that the audit log does not have yet. `atMs` is the time of the last one. */
export type Tally = AuditEntry & { count: number };

/** Counts identical calls. The first gets its own audit entry, and its repeats share one entry per period. */
export class Repeats {
  /** The tallies by client name, and then by {@linkcode keyOf}. */
  readonly #clients = new Map<string, Map<string, Tally>>();
  readonly #maxKinds: number;

  /** `maxKinds` is the number of distinct calls that are counted separately for one client. */
  constructor(maxKinds = Infinity) {
    this.#maxKinds = maxKinds;
  }

  /** Counts a call, and returns its tally. A `count` of 0 means that the call needs an entry now. */
  add(atMs: number, call: NewEntry): Tally {
    const tallies = this.#clients.getOrInsertComputed(call.who, () => new Map());
    const hasCapacity = tallies.has(keyOf(call)) || tallies.size < this.#maxKinds;
    // A call that names its target has reached the service, and may have had an effect. The token's rate limit
    // bounds the number of these entries.
    if (!hasCapacity && call.object) return { ...call, atMs, count: 0 };
    const entry = hasCapacity ? call : { ...call, from: OTHERS, call: OTHERS };
    const tally = tallies.getOrInsert(keyOf(entry), { ...entry, atMs, count: -1 });
    return Object.assign(tally, { atMs, count: tally.count + 1 });
  }

  /** Returns the entries for the repeats of the current period. */
  pending(): AuditEntry[] {
    const tallies = this.#clients.values().flatMap((each) => each.values());
    return tallies.filter(({ count }) => count > 0).map(entryOf).toArray();
  }

  /** Ends the period, and returns its {@linkcode pending} entries. Forgets the calls that were not repeated. */
  endPeriod(): AuditEntry[] {
    const due = this.pending();
    for (const [who, tallies] of this.#clients) {
      for (const [key, tally] of tallies) {
        if (tally.count === 0) tallies.delete(key);
        tally.count = 0;
      }
      if (tallies.size === 0) this.#clients.delete(who);
    }
    return due;
  }

  get isEmpty(): boolean {
    return this.#clients.size === 0;
  }
}

export function entryOf({ count, ...entry }: Tally): AuditEntry {
  return count > 1 ? { ...entry, count } : entry;
}

/** Returns a text that is the same for identical calls. */
export function keyOf({ who, via, from, call, object, result, signed }: NewEntry): string {
  return JSON.stringify([who, via, from, call, object, result, signed]);
}
