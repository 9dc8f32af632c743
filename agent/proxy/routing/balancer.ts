import { backoffMs } from "../../../runtime/lib/backoff.ts";

/** Base delay of the exponential backoff before an ejected replica is retried, milliseconds. */
export const FIRST_RETRY_MS = 1_000;
/** Maximum delay before an ejected replica is retried, milliseconds. */
export const MAX_RETRY_MS = 30_000;

/** Load and health of a replica, as observed by one worker. */
export interface Load {
  /** Number of requests and relayed connections in progress. */
  inFlight: number;
  /**
   * Number of consecutive times that the load balancer has ejected the replica for being unreachable; 0 if it
   * is not ejected.
   */
  failures: number;
  /** Time of the next retry of an ejected replica, milliseconds on the clock of {@linkcode BalancerOptions.now}. */
  retryMs: number;
}

export interface BalancerOptions {
  /** Monotonic clock, milliseconds. */
  now: () => number;
  /** Returns a random number from 0 (inclusive) to 1 (exclusive). */
  random: () => number;
}

/**
 * Load balancer for the replicas of services. Each request or connection goes to the less loaded of two random replicas (power of
 * two choices). A replica that cannot be reached is ejected and retried with exponential backoff.
 */
export class Balancer {
  readonly #loads = new Map<string, Load>();

  constructor(private readonly options: BalancerOptions) {}

  /**
   * Returns the load balancer's counts of requests in flight and of failures for a workload. They are kept
   * when the routes change.
   */
  load(id: string): Load {
    return this.#loads.getOrInsertComputed(id, () => ({ inFlight: 0, failures: 0, retryMs: 0 }));
  }

  /** Forgets the load balancer's counts of requests and failures for a workload. */
  forget(id: string): void {
    this.#loads.delete(id);
  }

  /** Forgets the load balancer's counts of requests and failures for all workloads that are not in `ids`. */
  retain(ids: ReadonlySet<string>): void {
    for (const id of this.#loads.keys()) if (!ids.has(id)) this.#loads.delete(id);
  }

  /**
   * Chooses one of `replicas`, which must not be empty. Ejected replicas are skipped, unless their retry is due or all replicas are
   * ejected.
   */
  choose<T extends { load: Load }>(replicas: readonly T[]): T {
    const chosen = this.#lessLoaded(replicas);
    return chosen.load.failures === 0 ? chosen : this.#usable(replicas);
  }

  /**
   * Must be called before a request or connection is sent to the chosen replica. If the replica is ejected
   * after failures, this request tests whether it has recovered. Other requests keep avoiding the replica
   * meanwhile, so that they do not all wait for a timeout.
   */
  use(load: Load): void {
    if (load.failures > 0) this.failed(load);
  }

  /**
   * Ejects a replica that cannot be reached, and schedules its next retry. Failures before that retry do not extend the backoff.
   */
  failed(load: Load): void {
    const nowMs = this.options.now();
    if (nowMs < load.retryMs) return;
    load.retryMs = nowMs + backoffMs(load.failures, { firstMs: FIRST_RETRY_MS, maxMs: MAX_RETRY_MS });
    load.failures++;
  }

  #lessLoaded<T extends { load: Load }>(replicas: readonly T[]): T {
    const { length } = replicas;
    if (length === 1) return replicas[0];
    const { random } = this.options;
    const at = Math.floor(random() * length);
    const first = replicas[at];
    const second = replicas[(at + 1 + Math.floor(random() * (length - 1))) % length];
    return second.load.inFlight < first.load.inFlight ? second : first;
  }

  #usable<T extends { load: Load }>(replicas: readonly T[]): T {
    const nowMs = this.options.now();
    const due = replicas.find(({ load }) => load.failures > 0 && nowMs >= load.retryMs);
    if (due !== undefined) return due;
    const usable = replicas.filter(({ load }) => load.failures === 0);
    return this.#lessLoaded(usable.length > 0 ? usable : replicas);
  }
}

/** Lets the load balancer use a replica normally again, after it had failed and a retry has succeeded. */
export function readmit(load: Load): void {
  load.failures = load.retryMs = 0;
}
