/**
 * Counts requests by service, for Prometheus. The agent takes the counts regularly and keeps the totals, so
 * the totals survive the replacement of replicas and of the proxy process.
 */

/** Upper bounds of the histogram of request durations, in seconds. Each bound costs a series per service. */
export const SERVICE_BOUNDS_SECONDS: readonly number[] = [0.005, 0.025, 0.1, 0.25, 0.5, 1, 2.5, 10];
/** Maximum number of services that are counted separately. Further services are counted together. */
export const MAX_SERVICES = 2_000;
/** The id under which the services beyond {@linkcode MAX_SERVICES} are counted. */
export const OTHER_SERVICES = "(other)/(other)";

export interface RequestCounts {
  /** Number of responses by status class, from 1xx to 5xx. */
  statuses: number[];
  /** Number of requests per bucket of the histogram, not cumulative. The last bucket has no bound. */
  durations: number[];
  sumSeconds: number;
}

export interface ServiceRequests extends RequestCounts {
  /** `APPLICATION/SERVICE`, or the id of a workload that was not reached through a service. */
  id: string;
}

/** The requests since the last {@linkcode take}. Only the first request to a service allocates memory. */
export class ServiceCounters {
  readonly #services = new Map<string, ServiceRequests>();

  /** Counts a finished request. The duration of an upgraded connection, such as a WebSocket, is no latency. */
  observe(id: string, status: number, durationMs: number): void {
    const counts = this.#of(id);
    counts.statuses[Math.min(Math.floor(status / 100), counts.statuses.length) - 1]++;
    if (status === 101) return;
    const seconds = durationMs / 1000;
    let bucket = 0;
    while (bucket < SERVICE_BOUNDS_SECONDS.length && seconds > SERVICE_BOUNDS_SECONDS[bucket]) bucket++;
    counts.durations[bucket]++;
    counts.sumSeconds += seconds;
  }

  add(requests: ServiceRequests): void {
    addCounts(this.#of(requests.id), requests);
  }

  /** Returns the counts, and starts again at zero. */
  take(): ServiceRequests[] {
    const taken = [...this.#services.values()];
    this.#services.clear();
    return taken;
  }

  #of(id: string): ServiceRequests {
    let counts = this.#services.get(id);
    if (counts !== undefined) return counts;
    if (this.#services.size >= MAX_SERVICES && id !== OTHER_SERVICES) return this.#of(OTHER_SERVICES);
    this.#services.set(id, counts = { id, ...noRequests() });
    return counts;
  }
}

export function noRequests(): RequestCounts {
  return { statuses: [0, 0, 0, 0, 0], durations: [...SERVICE_BOUNDS_SECONDS.map(() => 0), 0], sumSeconds: 0 };
}

/** Adds `more` to `total`. */
export function addCounts(total: RequestCounts, more: RequestCounts): void {
  more.statuses.forEach((count, i) => total.statuses[i] += count);
  more.durations.forEach((count, i) => total.durations[i] += count);
  total.sumSeconds += more.sumSeconds;
}
