import type { NewEntry } from "../../rpc/audit_entry.ts";

/** Minimum time between two audit log entries for equal refusals, milliseconds. */
export const REFUSAL_PERIOD_MS = 60_000;
/** Maximum number of different refusals of one client that are counted separately. All further ones share one entry. */
export const MAX_REFUSAL_KINDS = 64;
/** Address and call in the shared entry of the refusals beyond {@linkcode MAX_REFUSAL_KINDS}. */
const OTHERS = "others";

/** Equal refusals since `sinceMs`, of which `count` are not reported yet. */
interface Period {
  entry: NewEntry;
  sinceMs: number;
  count: number;
}

/** Aggregates refused calls for the audit log: the first is reported immediately, equal ones once a minute. */
export class Refusals {
  /** Running periods by client, and by the fields of their entry. */
  readonly #clients = new Map<string, Map<string, Period>>();

  /** Counts a refusal. Returns the entry to record now, if any. */
  add(nowMs: number, refused: NewEntry): NewEntry | undefined {
    const periods = this.#clients.get(refused.who) ?? new Map<string, Period>();
    this.#clients.set(refused.who, periods);
    const hasRoom = periods.has(keyOf(refused)) || periods.size < MAX_REFUSAL_KINDS;
    // A call with an object has reached its service, and may have had an effect. The limits of its token bound such entries.
    if (!hasRoom && refused.object) return refused;
    const entry = hasRoom ? refused : { ...refused, from: OTHERS, call: OTHERS };
    const known = periods.get(keyOf(entry));
    if (known !== undefined) return void known.count++;
    periods.set(keyOf(entry), { entry, sinceMs: nowMs, count: 0 });
    return entry;
  }

  /** Returns the entries to record now, for all periods that have ended. With `isFinal`, for all periods. */
  due(nowMs: number, { isFinal = false } = {}): NewEntry[] {
    const due: NewEntry[] = [];
    for (const [who, periods] of this.#clients) {
      for (const [key, { entry, sinceMs, count }] of periods) {
        // After the clock was set back, the duration of the period is unknown, so it ends.
        const isRunning = nowMs >= sinceMs && nowMs - sinceMs < REFUSAL_PERIOD_MS;
        if (isRunning && !isFinal) continue;
        if (count === 0) periods.delete(key);
        else {
          due.push(count > 1 ? { ...entry, count } : entry);
          periods.set(key, { entry, sinceMs: nowMs, count: 0 });
        }
      }
      if (periods.size === 0) this.#clients.delete(who);
    }
    return due;
  }

  /** Whether any period is still running. If so, {@linkcode due} must be called again after a minute. */
  get isPending(): boolean {
    return this.#clients.size > 0;
  }
}

function keyOf({ from, call, object, result }: NewEntry): string {
  return JSON.stringify([from, call, object, result]);
}
