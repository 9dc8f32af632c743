import type { ProxyStats } from "../types.ts";
import { RequestCounters } from "../workload_requests.ts";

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
  readonly #requests = [0, 0, 0, 0, 0];
  /** Number of requests per bucket of the duration histogram, not cumulative. The last bucket counts durations above all bounds. */
  readonly #durations = new Array<number>(DURATION_BOUNDS_SECONDS.length + 1).fill(0);
  #durationSeconds = 0;

  /**
   * Counts a finished request. A status above 599 counts as 5xx (RFC 9110 §15). `workload` is the id of the workload for which the
   * request is counted. It is absent if the request had no route, or if it came from another node's proxy, which counts it itself.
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
