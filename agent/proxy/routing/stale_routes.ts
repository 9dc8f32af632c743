import type { StaleRoute } from "../types.ts";

export interface StaleRoutesOptions {
  now: () => number;
  /** Reports a stale route to the agent. */
  report(stale: StaleRoute): void;
}

/**
 * Minimum interval between two reports that the same route leads to a node which cannot serve the workload,
 * in milliseconds. Applies only if the node and the reason are the same too.
 */
const REPORT_EVERY_MS = 1_000;
/**
 * Maximum number of recent reports of stale routes that are remembered in order to suppress repeats. At the
 * limit, the list is cleared.
 */
const MAX_REMEMBERED_REPORTS = 1_024;

/** A request that waits for a connection, or for the response of another node. */
export interface AwaitingAnswer {
  /** Called after each change of the route table. */
  routesChanged(): void;
}

/**
 * Handles stale routes, which are routes to a node that cannot serve the workload. Reports stale routes to
 * the agent, and notifies the requests in flight when new routes arrive.
 */
export class StaleRoutes {
  /** HTTP requests that are waiting for a response, and must be notified whenever the route table changes. */
  readonly awaiting = new Set<AwaitingAnswer>();
  readonly #reportedMs = new Map<string, number>();

  constructor(private readonly options: StaleRoutesOptions) {}

  report(stale: StaleRoute): void {
    const key = `${stale.hostPort} ${stale.id} ${stale.node} ${stale.reason}`;
    const now = this.options.now();
    if (now - (this.#reportedMs.get(key) ?? -Infinity) < REPORT_EVERY_MS) return;
    if (this.#reportedMs.size >= MAX_REMEMBERED_REPORTS) this.#reportedMs.clear();
    this.#reportedMs.set(key, now);
    this.options.report(stale);
  }

  /** Tells the waiting requests that the route table has changed. Called after each such change. */
  changed(): void {
    for (const request of this.awaiting) request.routesChanged();
  }
}
