import { type Assessment, keyOf, type Trouble } from "./troubles.ts";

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
    return alerts.filter((alert) => nowMs - this.#sinceMs.get(changeOf(alert))! >= afterMs);
  }

  /** Forgets what was seen, because this node does not look for a while. */
  reset(): void {
    this.#sinceMs.clear();
  }
}
