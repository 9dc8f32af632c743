import { untilAborted } from "../../runtime/lib/async.ts";
import { backoffMs } from "../../runtime/lib/backoff.ts";
import { elementAt } from "../../runtime/lib/elements.ts";
import { retry } from "../../runtime/lib/retry.ts";
import type { Endpoint } from "../endpoint.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { Random } from "../random.ts";
import { SerfError } from "../serf/queries.ts";
import { resolveEndpoints, type Resolver } from "./resolve.ts";
import type { Clock } from "./transport.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";

/** Maximum number of addresses contacted in parallel. */
const PARALLEL = 4;
/** Initial backoff between join attempts, in milliseconds. */
const FIRST_PAUSE_MS = 1_000;
/** Maximum backoff between join attempts, in milliseconds. */
const LONGEST_PAUSE_MS = 30_000;

export interface JoinOptions {
  /** Whether to ignore user events from before the join; true by default. */
  ignoreOld?: boolean;
  /** Aborts the join. The join then rejects with the signal's reason. */
  signal?: AbortSignal;
}

/** Options for a join with retries. */
export interface RetryOptions extends JoinOptions {
  /** Initial backoff in milliseconds. It doubles after each failed attempt, up to `longestPauseMs`. */
  firstPauseMs?: number;
  longestPauseMs?: number;
}

export interface JoinerOptions {
  clock: Clock;
  random: Random;
  resolver: Resolver;
  log: Log;
  /** Returns the port to use for a join address that specifies no port. */
  defaultPort(): number;
  /** Reports whether an endpoint is this node's own. */
  isSelf(endpoint: Endpoint): boolean;
  /** Reports whether this node knows no other member. */
  isAlone(): boolean;
  /** Joins the cluster through one endpoint. Returns an error message, or undefined on success. */
  contact(endpoint: Endpoint, options: JoinOptions): Promise<string | undefined>;
}

/**
 * Joins a cluster through members given by host name or address: resolves the names, contacts several members in parallel, and
 * retries with exponential backoff.
 */
export class Joiner {
  readonly #options: JoinerOptions;

  constructor(options: JoinerOptions) {
    this.#options = options;
  }

  /**
   * Joins the cluster through all endpoints to which `addresses` resolve, except this node's own. Returns the number of endpoints
   * that responded; 0 if all endpoints were this node's own. Throws {@linkcode SerfError} with all reasons if every attempt failed.
   */
  async join(addresses: readonly string[], options: JoinOptions): Promise<number> {
    const reasons: string[] = [];
    const endpoints = await this.#resolve(addresses, { reasons, signal: options.signal });
    let joined = 0;
    let next = 0;
    const worker = async () => {
      while (next < endpoints.length) {
        options.signal?.throwIfAborted();
        const endpoint = elementAt(endpoints, next++);
        const error = await this.#options.contact(endpoint, options);
        if (error === undefined) joined++;
        else reasons.push(`${endpoint}: ${error}`);
      }
    };
    await Promise.all(Array.from({ length: Math.min(PARALLEL, endpoints.length) }, worker));
    // If a join succeeded but this node still knows no other member, it has contacted itself through one of
    // its own addresses. Do not count that as a join.
    if (joined > 0 && this.#options.isAlone()) joined = 0;
    if (joined === 0 && reasons.length > 0) {
      throw new SerfError(`Cannot join "${addresses.join(", ")}": ${reasons.join("; ")}`);
    }
    return joined;
  }

  /**
   * Joins the cluster with {@linkcode join}, and retries with exponential backoff while no address can be
   * joined. Resolves the host names again for each retry.
   */
  async retry(addresses: readonly string[], options: RetryOptions): Promise<number> {
    const { signal, firstPauseMs = FIRST_PAUSE_MS, longestPauseMs = LONGEST_PAUSE_MS } = options;
    const { log, random } = this.#options;
    return await retry(() => this.join(addresses, options), {
      pause: (retries, error) => {
        signal?.throwIfAborted();
        const pauseMs = backoffMs(retries, { firstMs: firstPauseMs, maxMs: longestPauseMs });
        const waitMs = Math.round(pauseMs * (0.5 + 0.5 * random.float()));
        log.warn("cannot join the cluster yet, retrying", {
          tries: retries + 1,
          waitMs,
          reason: (error as Error).message,
        });
        return this.#pause(waitMs, signal);
      },
    });
  }

  async #resolve(
    addresses: readonly string[],
    options: { reasons: string[]; signal?: AbortSignal },
  ): Promise<Endpoint[]> {
    const { resolver, isSelf, defaultPort } = this.#options;
    const { signal } = options;
    const answers = await Promise.allSettled(
      addresses.map((address) => resolveEndpoints(address, { defaultPort: defaultPort(), resolver, signal })),
    );
    signal?.throwIfAborted();
    const found = new Map<string, Endpoint>();
    for (const answer of answers) {
      if (answer.status === "rejected") {
        options.reasons.push(reasonOf(answer.reason));
        continue;
      }
      for (const endpoint of answer.value) if (!isSelf(endpoint)) found.set(endpoint.toString(), endpoint);
    }
    return [...found.values()];
  }

  #pause(ms: number, signal: AbortSignal | undefined): Promise<void> {
    const { promise, resolve } = Promise.withResolvers<void>();
    const cancel = this.#options.clock.after(ms, resolve);
    return untilAborted(promise, signal).finally(cancel);
  }
}
