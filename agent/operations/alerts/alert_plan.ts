import { type Assessment, gistOf, keyOf, type Trouble } from "./troubles.ts";

/** Longest time for which an alert that brings no news waits for others like it, milliseconds. */
export const BATCH_MS = 600_000;
/** Statuses of the troubles that one cause starts or ends one by one, as backups fall due and copies catch up. */
const BATCHED = ["too few copies", "late"];

/** The beginning, change or end of a trouble. */
export interface Alert extends Trouble {
  state: "firing" | "resolved";
}

/** Decides which differences between the troubles and those that were reported have lasted long enough for an alert. */
export class AlertPlan {
  #sinceMs = new Map<string, number>();

  /** Returns the alerts that are due, again and again until `reported` reflects them. `nowMs` is monotonic. */
  due(
    { troubles, undecided }: Assessment,
    { reported, afterMs, nowMs }: { reported: readonly Trouble[]; afterMs: number; nowMs: number },
  ): Alert[] {
    const [current, told] = [troubles, reported].map((all) =>
      new Map(all.map((each) => [keyOf(each), each]))
    );
    const alerts: Alert[] = [];
    for (const [key, trouble] of current) {
      if (told.get(key)?.status !== trouble.status) alerts.push({ ...trouble, state: "firing" });
    }
    for (const [key, trouble] of told) {
      if (!current.has(key) && !undecided.has(key)) alerts.push({ ...trouble, state: "resolved" });
    }
    const changeOf = (alert: Alert) => `${keyOf(alert)} ${told.get(keyOf(alert))?.status} ${alert.state}`;
    this.#sinceMs = new Map(
      alerts.map(changeOf).map((change) => [change, this.#sinceMs.get(change) ?? nowMs]),
    );
    const ageOf = (alert: Alert) => nowMs - this.#sinceMs.get(changeOf(alert))!;
    const lasting = alerts.filter((alert) => ageOf(alert) >= afterMs);
    const likeTold = Map.groupBy(reported, causeOf);
    // A new cause is reported at once, and so is its end for the last subject.
    const held = Map.groupBy(lasting, (alert) => `${alert.state} ${causeOf(alert)}`).values().filter(
      (like) => {
        const [first] = like;
        const { length } = likeTold.get(causeOf(first)) ?? [];
        return BATCHED.includes(first.status) && length > (first.state === "firing" ? 0 : like.length) &&
          like.every((alert) => ageOf(alert) < afterMs + BATCH_MS);
      },
    );
    const waiting = new Set(held.flatMap((like) => like));
    return lasting.filter((alert) => !waiting.has(alert));
  }

  /** Forgets what was seen, because this node does not look for a while. */
  reset(): void {
    this.#sinceMs.clear();
  }
}

function causeOf(trouble: Trouble): string {
  return `${trouble.kind} ${trouble.status} ${gistOf(trouble)}`;
}
