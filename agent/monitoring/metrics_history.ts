/** Length of the load history of workloads and nodes, minutes. */
export const HISTORY_MINUTES = 60;
/** Maximum number of workloads and nodes with a history. Beyond it, the least recently measured one is evicted. */
export const MAX_SERIES = 8_192;

/**
 * Load of a workload or node: CPU and memory usage, requests and errors per second, and the 95th percentile of the response times.
 */
export interface Load {
  cpus: number;
  memoryMib: number;
  requests: number;
  errors: number;
  p95Ms: number;
}

const FIELDS = ["cpus", "memoryMib", "requests", "errors", "p95Ms"] as const;

interface Series {
  /**
   * One ring buffer of {@linkcode HISTORY_MINUTES} values per field, concatenated. The value of minute `m` since the epoch is at
   * index `m % HISTORY_MINUTES` of its buffer.
   */
  values: Float32Array;
  /** Time of the last measurement, in minutes since the epoch. */
  lastMinute: number;
}

/** Load of each workload and node in the last hour, stored in ring buffers of fixed size. */
export class MetricsHistory {
  readonly #series = new Map<string, Series>();

  add(id: string, minute: number, metrics: Load): void {
    const known = this.#series.get(id);
    // After the clock was set back, a new history starts.
    const series = known !== undefined && known.lastMinute <= minute ? known : {
      values: new Float32Array(HISTORY_MINUTES * FIELDS.length),
      lastMinute: minute - 1,
    };
    for (let each = Math.max(series.lastMinute, minute - HISTORY_MINUTES) + 1; each <= minute; each++) {
      FIELDS.forEach((field, row) => {
        series.values[row * HISTORY_MINUTES + each % HISTORY_MINUTES] = each === minute ? metrics[field] : 0;
      });
    }
    series.lastMinute = minute;
    // Reinsertion keeps the map ordered by the time of the last measurement.
    this.#series.delete(id);
    this.#series.set(id, series);
    if (this.#series.size > MAX_SERIES) this.#series.delete(this.#series.keys().next().value!);
  }

  /** Removes workloads and nodes without a measurement in the hour before `minute`. */
  prune(minute: number): void {
    for (const [id, { lastMinute }] of this.#series) {
      if (lastMinute > minute - HISTORY_MINUTES) return;
      this.#series.delete(id);
    }
  }

  /**
   * Returns the values of each field for the hour up to `minute`, oldest first, with 0 for minutes without a measurement. Returns
   * undefined for an unknown id.
   */
  read(id: string, minute: number): Record<keyof Load, number[]> | undefined {
    const series = this.#series.get(id);
    if (series === undefined) return undefined;
    const rows = FIELDS.map((field, row) => {
      const values = Array.from({ length: HISTORY_MINUTES }, (_, age) => {
        const each = minute - HISTORY_MINUTES + 1 + age;
        const isKnown = each <= series.lastMinute && each > series.lastMinute - HISTORY_MINUTES;
        return isKnown ? series.values[row * HISTORY_MINUTES + each % HISTORY_MINUTES] : 0;
      });
      return [field, values];
    });
    return Object.fromEntries(rows);
  }
}
