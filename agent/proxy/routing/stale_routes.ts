import { Shares } from "../io/shares.ts";
import type { StaleRoute } from "../types.ts";
import type { ChosenRoute } from "./replica_set.ts";
import { candidates, workloadOf } from "./route_table.ts";

export interface StaleRoutesOptions {
  /** Maximum time that a request waits for a new route, milliseconds. */
  waitMs: number;
  /** Maximum number of requests that wait at the same time. */
  maxWaits: number;
  now: () => number;
  /** Reports a stale route to the agent. */
  report(stale: StaleRoute): void;
}

/** Minimum interval between two reports of the same stale route, node and reason, milliseconds. */
const REPORT_EVERY_MS = 1_000;
/** Maximum number of remembered reports. At the limit, all are forgotten. */
const MAX_REMEMBERED_REPORTS = 1_024;

interface Wait {
  /** Returns the current route; undefined if it was removed. */
  current(): ChosenRoute | undefined;
  stale: string;
  settle(route: ChosenRoute | undefined): void;
}

/** A request that waits for the response of another node. */
export interface AwaitingAnswer {
  /** Called after each change of the route table. */
  routesChanged(): void;
}

/**
 * Handles stale routes: routes to a node that cannot serve the workload. Reports them to the agent, and lets requests wait for a
 * new route.
 */
export class StaleRoutes {
  /** Requests to notify of each new route table. */
  readonly awaiting = new Set<AwaitingAnswer>();
  readonly #waits = new Set<Wait>();
  readonly #places: Shares;
  readonly #reportedMs = new Map<string, number>();

  constructor(private readonly options: StaleRoutesOptions) {
    this.#places = new Shares(options.maxWaits);
  }

  report(stale: StaleRoute): void {
    const key = `${stale.hostPort} ${stale.id} ${stale.node} ${stale.reason}`;
    const now = this.options.now();
    if (now - (this.#reportedMs.get(key) ?? -Infinity) < REPORT_EVERY_MS) return;
    if (this.#reportedMs.size >= MAX_REMEMBERED_REPORTS) this.#reportedMs.clear();
    this.#reportedMs.set(key, now);
    this.options.report(stale);
  }

  /**
   * Waits until the current route differs from `stale`, and returns the new route. Returns undefined if the route was removed, the
   * timeout has expired, or the request has no place among the waiting. Rejects with the reason of `signal`.
   */
  async wait(
    stale: ChosenRoute,
    current: () => ChosenRoute | undefined,
    { signal, client }: { signal: AbortSignal; client: string },
  ): Promise<ChosenRoute | undefined> {
    const { waitMs } = this.options;
    const text = describe(stale);
    const route = current();
    if (!route || describe(route) !== text) return route;
    if (waitMs === 0) return undefined;
    const { promise, resolve, reject } = Promise.withResolvers<ChosenRoute | undefined>();
    using place = this.#places.take({ client, workload: workloadOf(stale) }, {
      evict: () => resolve(undefined),
    });
    if (place === undefined) return undefined;
    const wait: Wait = { current, stale: text, settle: resolve };
    const timer = setTimeout(() => resolve(undefined), waitMs);
    const onAbort = () => reject(signal.reason);
    signal.addEventListener("abort", onAbort, { once: true });
    this.#waits.add(wait);
    try {
      return await promise;
    } finally {
      clearTimeout(timer);
      signal.removeEventListener("abort", onAbort);
      this.#waits.delete(wait);
    }
  }

  /** Called after each change of the route table. */
  changed(): void {
    for (const wait of this.#waits) {
      const route = wait.current();
      if (!route || describe(route) !== wait.stale) wait.settle(route);
    }
    for (const request of this.awaiting) request.routesChanged();
  }
}

function describe(route: ChosenRoute): string {
  const routes = route.replica?.service.replicas.map((replica) => replica.route) ?? [route];
  return JSON.stringify(routes.flatMap(candidates));
}
