import type { ProxyStats, WorkloadRequests } from "../types.ts";
import { RequestLog } from "./request_log.ts";
import { ServiceCounters } from "./service_requests.ts";

const DURATION_BOUNDS_SECONDS = [
  0.001,
  0.0025,
  0.005,
  0.01,
  0.025,
  0.05,
  0.1,
  0.25,
  0.5,
  1,
  2.5,
  5,
  10,
  30,
  60,
];

/** Counters of one worker. They are plain fields, so that counting is cheap. */
export class Counters {
  bytesIn = 0;
  bytesOut = 0;
  openConnections = 0;
  waitingRequests = 0;
  refused = 0;
  evicted = 0;
  unrecognized = 0;
  cut = 0;
  hopsSent = 0;
  hopsReceived = 0;
  hopsRefused = 0;
  openRelays = 0;
  relaysRefused = 0;
  relaysFailed = 0;
  faults = 0;
  /** Counters of client requests by workload. */
  readonly workloads = new RequestCounters();
  readonly services = new ServiceCounters();
  readonly requestLog = new RequestLog();
  readonly #requests = [0, 0, 0, 0, 0];
  /** Number of requests per bucket of the duration histogram, not cumulative. The last bucket counts durations above all bounds. */
  readonly #durations = new Array<number>(DURATION_BOUNDS_SECONDS.length + 1).fill(0);
  #durationSeconds = 0;

  /**
   * Counts a finished request. A status above 599 counts as 5xx (RFC 9110 §15). `workload` is the id of the
   * workload for which the request is counted. It is absent if the request had no route, or if the request
   * came from another node's proxy, which does the counting itself.
   */
  observe(status: number, durationMs: number, workload?: string): void {
    if (workload !== undefined) this.workloads.observe(workload, status, durationMs);
    this.#requests[Math.min(Math.floor(status / 100), this.#requests.length) - 1]++;
    const seconds = durationMs / 1000;
    let bucket = 0;
    while (bucket < DURATION_BOUNDS_SECONDS.length && seconds > DURATION_BOUNDS_SECONDS[bucket]) bucket++;
    this.#durations[bucket]++;
    this.#durationSeconds += seconds;
  }

  snapshot(): ProxyStats {
    let below = 0;
    return {
      requests: Object.fromEntries(this.#requests.map((count, i) => [`${i + 1}xx`, count])),
      bytesIn: this.bytesIn,
      bytesOut: this.bytesOut,
      openConnections: this.openConnections,
      waitingRequests: this.waitingRequests,
      refusedConnections: this.refused,
      evictedConnections: this.evicted,
      unrecognizedConnections: this.unrecognized,
      cutConnections: this.cut,
      hops: { sent: this.hopsSent, received: this.hopsReceived, refused: this.hopsRefused },
      relays: { open: this.openRelays, refused: this.relaysRefused, failed: this.relaysFailed },
      faults: this.faults,
      duration: {
        bounds: DURATION_BOUNDS_SECONDS,
        counts: DURATION_BOUNDS_SECONDS.map((_, i) => below += this.#durations[i]),
        count: below + this.#durations[DURATION_BOUNDS_SECONDS.length],
        sumSeconds: this.#durationSeconds,
      },
    };
  }
}

/** Sums the counters of several workers. */
export function sumStats(all: readonly ProxyStats[]): ProxyStats {
  const total = new Counters().snapshot();
  for (const one of all) {
    for (const key of Object.keys(total.requests)) total.requests[key] += one.requests[key] ?? 0;
    total.bytesIn += one.bytesIn;
    total.bytesOut += one.bytesOut;
    total.openConnections += one.openConnections;
    total.waitingRequests += one.waitingRequests;
    total.refusedConnections += one.refusedConnections;
    total.evictedConnections += one.evictedConnections;
    total.unrecognizedConnections += one.unrecognizedConnections;
    total.cutConnections += one.cutConnections;
    total.hops.sent += one.hops.sent;
    total.hops.received += one.hops.received;
    total.hops.refused += one.hops.refused;
    total.relays.open += one.relays.open;
    total.relays.refused += one.relays.refused;
    total.relays.failed += one.relays.failed;
    total.faults += one.faults;
    total.duration.counts = total.duration.counts.map((count, i) => count + (one.duration.counts[i] ?? 0));
    total.duration.count += one.duration.count;
    total.duration.sumSeconds += one.duration.sumSeconds;
  }
  return total;
}

/** Number of histogram buckets per power of two. With four, a calculated percentile is at most 25 % too high. */
const STEPS = 4;
export const BUCKETS = 32 * STEPS;

/** Counts the requests to each workload. Only the first request to a workload allocates memory. */
export class RequestCounters {
  readonly #workloads = new Map<string, WorkloadRequests>();

  /** Counts a finished request. */
  observe(id: string, status: number, durationMs: number): void {
    let requests = this.#workloads.get(id);
    if (requests === undefined) {
      requests = { id, count: 0, errors: 0, durations: new Uint32Array(BUCKETS) };
      this.#workloads.set(id, requests);
    }
    requests.count++;
    if (status >= 500) requests.errors++;
    requests.durations[bucketOf(durationMs)]++;
  }

  /** Removes the counters of all workloads that are not in `ids`. */
  retain(ids: Pick<ReadonlySet<string>, "has">): void {
    for (const id of this.#workloads.keys()) if (!ids.has(id)) this.#workloads.delete(id);
  }

  snapshot(): WorkloadRequests[] {
    return [...this.#workloads.values()];
  }
}

/**
 * Returns a percentile of the request durations in a histogram, in milliseconds; 0 if the histogram is empty. `share` is the
 * percentile as a fraction, such as 0.99 for the 99th percentile.
 */
export function percentileMs(durations: ArrayLike<number>, share: number): number {
  let total = 0;
  for (let bucket = 0; bucket < durations.length; bucket++) total += durations[bucket];
  let left = total * share;
  for (let bucket = 0; bucket < durations.length && total > 0; bucket++) {
    left -= durations[bucket];
    if (left <= 0 && durations[bucket] > 0) return endUs(bucket) / 1000;
  }
  return 0;
}

/**
 * Returns the histogram bucket of a duration. Each power of two (in microseconds) is divided into {@linkcode STEPS} buckets of
 * equal width.
 */
function bucketOf(durationMs: number): number {
  const us = Math.min(0x7fffffff, Math.max(STEPS, durationMs * 1000)) | 0;
  const exponent = 31 - Math.clz32(us);
  return exponent * STEPS + ((us >> (exponent - 2)) & (STEPS - 1));
}

/** Returns the upper bound of a bucket in the histogram of request durations, in microseconds. */
function endUs(bucket: number): number {
  return 2 ** Math.floor(bucket / STEPS) * (1 + (bucket % STEPS + 1) / STEPS);
}

/** Sums the counters of all proxy threads by workload. */
export function sumByWorkload(all: readonly WorkloadRequests[]): Map<string, Omit<WorkloadRequests, "id">> {
  const sums = new Map<string, Omit<WorkloadRequests, "id">>();
  for (const { id, count, errors, durations } of all) {
    const sum = sums.get(id);
    sums.set(id, {
      count: count + (sum?.count ?? 0),
      errors: errors + (sum?.errors ?? 0),
      durations: sum === undefined ? durations : durations.map((each, i) => each + sum.durations[i]),
    });
  }
  return sums;
}
