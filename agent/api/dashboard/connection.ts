import { backoffMs } from "../../../runtime/lib/backoff.ts";
import { api, isLoggedOut } from "./api.ts";
import { caller } from "./caller.ts";
import { Cluster } from "./cluster.ts";
import { MetricsStore } from "./metrics.ts";
import { untilSilent } from "./silence.ts";

const FIRST_PAUSE_MS = 500;
const MAX_PAUSE_MS = 4_000;
/** Delay after which a hidden page disconnects from the agent, in milliseconds. */
const HIDDEN_MS = 5_000;
/** Timeout of the call that asks what the session's token permits, in milliseconds. */
const CALLER_TIMEOUT_MS = 15_000;

/** State of the connection to the agent. */
export type ConnectionStatus = "connecting" | "connected" | "lost" | "logged-out";

/** Receives updates of the cluster while the page is visible, and reconnects with exponential backoff. */
export class Connection {
  readonly cluster = new Cluster(
    new MetricsStore(
      async (ids) => (await api.dashboard.readHistory({ ids })).series,
      () => this.#become(this.status),
    ),
  );
  status: ConnectionStatus = "connecting";
  readonly #listeners = new Set<() => void>();
  #stream = new AbortController();
  #wake = () => {};

  constructor() {
    let timer: ReturnType<typeof setTimeout> | undefined;
    document.addEventListener("visibilitychange", () => {
      clearTimeout(timer);
      if (document.hidden) timer = setTimeout(() => this.#stream.abort(), HIDDEN_MS);
      else this.#wake();
    });
  }

  /** Calls `listener` after each change of the cluster or the connection. Returns a function that removes the listener. */
  listen(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  }

  /** Receives updates of the cluster until the session ends. */
  async run(): Promise<void> {
    for (let retries = 0;; retries++) {
      const stream = this.#stream = new AbortController();
      let isFirst = true;
      try {
        const updates = untilSilent((signal) => api.dashboard.watch({}, { signal }), stream.signal);
        for await (const update of updates) {
          if (isFirst) {
            const signal = AbortSignal.any([stream.signal, AbortSignal.timeout(CALLER_TIMEOUT_MS)]);
            caller.update(await api.tokens.show({}, { signal }));
          }
          this.cluster.apply(update, { isFirst, nowMs: Date.now() });
          isFirst = false;
          this.#become("connected");
          retries = 0;
        }
      } catch (error) {
        if (isLoggedOut(error)) return this.#become("logged-out");
      }
      // If the stream was aborted on purpose because the page is hidden, mark the data as paused. The page
      // reconnects when it is visible again.
      this.cluster.isPaused ||= stream.signal.aborted;
      this.#become(stream.signal.aborted ? this.status : "lost");
      await this.#pause(backoffMs(retries, { firstMs: FIRST_PAUSE_MS, maxMs: MAX_PAUSE_MS }));
    }
  }

  #become(status: ConnectionStatus): void {
    this.status = status;
    for (const listener of this.#listeners) listener();
  }

  /** Waits for `ms` milliseconds or, if the page is hidden, until it becomes visible. */
  async #pause(ms: number): Promise<void> {
    await new Promise<void>((resolve) => {
      this.#wake = resolve;
      if (!document.hidden) setTimeout(resolve, ms);
    });
    this.#wake = () => {};
  }
}
