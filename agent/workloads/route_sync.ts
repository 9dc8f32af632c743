import type { Log } from "../../runtime/lib/log.ts";
import type { ApplyOptions, PortFailure, Proxy, RelayTable, Route } from "../proxy/mod.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";

/** Base delay of the exponential backoff after a host port could not be opened, milliseconds. */
export const PORT_RETRY_FIRST_MS = 1_000;
/** Maximum delay of the exponential backoff after a host port could not be opened, milliseconds. */
export const PORT_RETRY_MAX_MS = 60_000;

/** Complete content of the proxy's tables: routes for HTTP, relays for TCP and UDP. */
export interface RouteSet extends ApplyOptions {
  routes: readonly Route[];
  relays: RelayTable;
}

/** Options of {@linkcode RouteSync}. */
export interface RouteSyncOptions {
  proxy: Pick<Proxy, "apply" | "applyRelays">;
  /** Returns the desired content of the proxy's tables. */
  routes: () => RouteSet;
  /** Starts a timer. Returns a function that cancels it. */
  setTimer: (callback: () => void, delayMs: number) => () => void;
  log: Log;
}

/**
 * Updates the proxy's tables, one update at a time; concurrent calls are coalesced. Failures are retried with exponential backoff
 * until disposal.
 */
export class RouteSync implements AsyncDisposable {
  readonly #options: RouteSyncOptions;
  #tail: Promise<unknown> = Promise.resolve();
  #next?: Promise<PortFailure[]>;
  #retries = 0;
  #cancelRetry?: () => void;
  #isDisposed = false;

  constructor(options: RouteSyncOptions) {
    this.#options = options;
  }

  /**
   * Updates the proxy's tables. Resolves once the proxy has applied the state at the time of this call, or a newer one. Returns the
   * host ports that could not be opened.
   */
  sync(): Promise<PortFailure[]> {
    if (this.#next !== undefined) return this.#next;
    const next = this.#tail.then(() => this.#apply());
    this.#tail = next.catch(() => {});
    return this.#next = next;
  }

  /** Cancels retries and waits for an update in progress. */
  async [Symbol.asyncDispose](): Promise<void> {
    this.#isDisposed = true;
    this.#cancelRetry?.();
    await this.#tail;
  }

  async #apply(): Promise<PortFailure[]> {
    this.#next = undefined;
    this.#cancelRetry?.();
    this.#cancelRetry = undefined;
    let isWhole = false;
    try {
      const { proxy } = this.#options;
      const { routes, relays, ...options } = this.#options.routes();
      const failures = [
        ...await proxy.apply(routes, options),
        ...await proxy.applyRelays(options.isInternal ? { ...relays, published: [] } : relays),
      ];
      for (const { hostPort, reason } of failures) {
        this.#options.log.warn("cannot open a host port", { hostPort, reason });
      }
      isWhole = failures.length === 0;
      return failures;
    } finally {
      if (isWhole) this.#retries = 0;
      else if (!this.#isDisposed) this.#retryLater();
    }
  }

  #retryLater(): void {
    const { setTimer, log } = this.#options;
    const delayMs = Math.min(PORT_RETRY_FIRST_MS * 2 ** this.#retries, PORT_RETRY_MAX_MS);
    this.#cancelRetry = setTimer(() => {
      if (delayMs < PORT_RETRY_MAX_MS) this.#retries++;
      this.sync().catch((error) => {
        log.error("cannot update the routes", {
          error: reasonOf(error),
        });
      });
    }, delayMs);
  }
}
