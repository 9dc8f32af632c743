import { HttpError, type Retry } from "../http_error.ts";
import { FairPool, type PoolSlot } from "../io/fair_pool.ts";
import type { Source } from "../io/source.ts";
import type { ProxyLimits } from "../limits.ts";

/**
 * Memory that one slot in the pool of waiting requests stands for, in bytes. A request that waits for a retry
 * takes enough slots for the data that it may buffer, and at least one.
 */
export const SLOT_BYTES = 16 * 1024;
/** How often a queue of waiting requests releases requests for a retry, in milliseconds. */
export const RETRY_MS = 100;
/** Number of waiting requests that a queue releases at once. */
export const BATCH = 32;

type Limits = Pick<ProxyLimits, "maxWaitingBytes" | "staleRouteWaitMs" | "switchWaitMs">;

/** The requests of one worker that could not be delivered and are waiting for a retry. */
export class WaitingRequests {
  readonly slots: FairPool;
  readonly #queues = new Map<string, Queue>();

  constructor(readonly limits: Limits, readonly counters: { waitingRequests: number }) {
    this.slots = new FairPool(Math.ceil(limits.maxWaitingBytes / SLOT_BYTES));
  }

  /**
   * Handles a change of the proxy's routes. Lets one request from each queue of waiting requests try again,
   * in case its workload is now reachable.
   */
  routesChanged(): void {
    for (const queue of this.#queues.values()) queue.release(1);
  }

  queueOf({ hostPort, workload }: Retry): Queue {
    const key = `${hostPort} ${workload}`;
    return this.#queues.getOrInsertComputed(key, () => new Queue(() => this.#queues.delete(key)));
  }
}

export interface WaitOptions {
  /** IP address of the client. */
  client: string;
  /**
   * How many bytes of the request the proxy holds in memory at most, while the request waits for its
   * workload.
   */
  bytes: number;
  /**
   * The client's connection, if it must be read during the wait to notice a disconnect. Any data that is read
   * stays buffered.
   */
  source?: Source;
}

/**
 * Tracks the retries of one HTTP request that is waiting for its workload, from the first failed attempt
 * until the response begins.
 */
export class Wait {
  readonly #startedMs = performance.now();
  readonly #slots: PoolSlot[] = [];
  /** How long the request may wait for its workload, in milliseconds from `#startedMs`. */
  #patienceMs = 0;
  #failures = 0;
  #drops = 0;
  #queue?: Queue;
  #turn?: PromiseWithResolvers<void>;
  #isEnded = false;

  constructor(private readonly all: WaitingRequests, private readonly options: WaitOptions) {}

  /**
   * Retries an HTTP request that has failed with `error`, as long as each error has {@linkcode
   * HttpError.retry} set. `attempt` must route the request and apply the proxy's rules again. Throws the last
   * error if waiting for a retry times out, the proxy has no capacity left for the request, or {@linkcode
   * end} was called.
   */
  async repeat<T>(error: unknown, attempt: () => Promise<T>): Promise<T> {
    try {
      while (mayWait(error) && await this.#nextTurn(error.retry)) {
        try {
          return await attempt();
        } catch (caught) {
          error = caught;
        }
      }
      throw error;
    } finally {
      this.end();
    }
  }

  /** Releases the request's pool slots, and prevents further attempts. Idempotent. */
  end(): void {
    this.#isEnded = true;
    if (this.#slots.length > 0) this.all.counters.waitingRequests--;
    for (const slot of this.#slots.splice(0)) slot.release();
    this.#queue?.leave(this);
    this.#queue = undefined;
    this.wake();
  }

  wake(): void {
    this.#turn?.resolve();
    this.#turn = undefined;
  }

  /** Waits until the request may be retried. Returns false if it must fail instead. */
  async #nextTurn(retry: Retry): Promise<boolean> {
    this.#queue?.failed(this);
    // Gives up after the second dropped connection, because the request itself may be what makes the workload
    // close the connection or crash.
    if (this.#isEnded || (retry.wasDropped && ++this.#drops > 1)) return false;
    if (++this.#failures === 1 && retry.reason === "rerouted") return true;
    const { staleRouteWaitMs, switchWaitMs } = this.all.limits;
    this.#patienceMs = Math.max(
      this.#patienceMs,
      retry.reason === "refused" ? staleRouteWaitMs : switchWaitMs,
    );
    const leftMs = this.#startedMs + this.#patienceMs - performance.now();
    if (leftMs <= 0 || !this.#takeSlots(retry)) return false;
    const { promise } = this.#turn = Promise.withResolvers<void>();
    const queue = this.#queue = this.all.queueOf(retry);
    queue.add(this);
    const timer = setTimeout(() => queue.start(this), Math.ceil(leftMs));
    try {
      if (this.options.source) await this.#watch(this.options.source, promise);
      await promise;
    } finally {
      clearTimeout(timer);
    }
    return !this.#isEnded;
  }

  #takeSlots({ workload }: Retry): boolean {
    const { client, bytes } = this.options;
    while (!this.#isEnded && this.#slots.length < Math.max(1, bytes / SLOT_BYTES)) {
      const slot = this.all.slots.take({ client, workload }, { evict: () => this.end() });
      if (slot === undefined) return false;
      if (this.#slots.push(slot) === 1) this.all.counters.waitingRequests++;
    }
    return !this.#isEnded;
  }

  /**
   * Buffers data from the client while its request waits for a retry, in order to notice if the client
   * disconnects. A disconnect cancels the wait. Stops reading when the buffer is full.
   */
  async #watch(source: Source, turn: Promise<void>): Promise<void> {
    do await Promise.race([turn, source.readAhead()]); while (this.#turn && await source.fill() > 0);
    if (source.ended) this.end();
  }
}

/** Reports whether a request that has failed with this error may wait for a retry. */
export function mayWait(error: unknown): error is HttpError & { retry: Retry } {
  return error instanceof HttpError && error.retry !== undefined;
}

/**
 * The requests that wait for one unavailable workload or service.
 *
 * While retries keep failing, only one request per interval is retried, as a probe. After a success, each
 * response releases the next request, so that a freshly started workload is not flooded. At least one batch
 * is released per interval even without responses, because these may take arbitrarily long.
 */
class Queue {
  readonly #waiting = new Set<Wait>();
  readonly #trying = new Set<Wait>();
  readonly #interval = setInterval(() => this.#tick(), RETRY_MS);
  #refill?: ReturnType<typeof setTimeout>;
  /** Whether a request has failed, and was added to this queue, in the current retry interval. */
  #hasFailed = false;
  #released = 0;

  constructor(private readonly onEmpty: () => void) {}

  add(wait: Wait): void {
    this.#hasFailed = true;
    this.#waiting.add(wait);
  }

  /** Releases the first `count` waiting requests for a retry. */
  release(count: number): void {
    for (const wait of this.#waiting.values().take(Math.max(0, count))) this.start(wait);
  }

  start(wait: Wait): void {
    if (!this.#waiting.delete(wait)) return;
    this.#trying.add(wait);
    this.#released++;
    wait.wake();
  }

  failed(wait: Wait): void {
    this.#hasFailed = true;
    this.#trying.delete(wait);
  }

  leave(wait: Wait): void {
    this.#waiting.delete(wait);
    if (!this.#trying.delete(wait)) return;
    // Release more waiting requests in a later turn of the event loop, so that thousands of rejected requests
    // do not block other sites.
    this.#refill ??= setTimeout(() => {
      this.#refill = undefined;
      this.release(BATCH - this.#trying.size);
    });
  }

  #tick(): void {
    if (this.#waiting.size === 0) {
      clearInterval(this.#interval);
      return this.onEmpty();
    }
    this.release(this.#hasFailed ? 1 : BATCH - this.#released);
    this.#hasFailed = false;
    this.#released = 0;
  }
}
