import { encodePushPull, type PushPull } from "../codec/push_pull.ts";
import type { Endpoint } from "../endpoint.ts";
import type { Timer } from "../timers.ts";
import type { Context } from "./context.ts";
import type { Streams } from "./streams.ts";

/** Maximum number of installed keys to try for a join. */
const MAX_KEYS_TRIED = 4;

/**
 * Merges a peer's state. `answered`: the state is the response to a request of this node. Returns the reason if the state was
 * rejected.
 */
export type Merge = (remote: PushPull, options: { answered: boolean }) => string | undefined;

/**
 * Runs the exchanges of full states (push/pulls) that this node starts. A join also tries the other installed
 * keys, in case the peer lacks this node's primary key.
 */
export class Exchanges {
  readonly #ctx: Context;
  readonly #streams: Streams;
  readonly #local: (join: boolean) => PushPull;
  readonly #merge: Merge;

  constructor(ctx: Context, options: {
    streams: Streams;
    /** Returns this node's full gossip state, to be sent to another node in a push/pull exchange. */
    local: (join: boolean) => PushPull;
    merge: Merge;
  }) {
    this.#ctx = ctx;
    this.#streams = options.streams;
    this.#local = options.local;
    this.#merge = options.merge;
  }

  /** Exchanges full states with one node. `done` receives an error message, or undefined on success. */
  begin(to: Endpoint, options: { join: boolean }, done: (error: string | undefined) => void): void {
    const others = options.join ? this.#ctx.streams.keyring?.keys().slice(1, MAX_KEYS_TRIED) : undefined;
    this.#try(to, { ...options, others: others ?? [] }, done);
  }

  /**
   * Dials the peer and encrypts with `key`, by default the primary key. If the peer rejects that key, tries
   * each key in `others`.
   */
  #try(
    to: Endpoint,
    { join, key, others }: { join: boolean; key?: Uint8Array; others: Uint8Array[] },
    done: (error: string | undefined) => void,
  ): void {
    const dial = { reply: true, timeoutMs: this.#ctx.config.tcpTimeoutMs, key };
    this.#streams.dial(to, encodePushPull(this.#local(join)), dial, (result) => {
      if ("error" in result) {
        if (!result.refused || others.length === 0) return done(result.error);
        return this.#try(to, { join, key: others[0], others: others.slice(1) }, done);
      }
      const { message } = result;
      if (message?.kind !== "pushPull") return done("the response is not a state exchange");
      done(this.#merge({ ...message.message, join }, { answered: true }));
    });
  }
}

/** Cluster size up to which the push/pull interval is constant. */
const SCALE_THRESHOLD = 32;
/**
 * Minimum number of joins and leaves since the last exchange of full states (push/pull) that triggers the
 * next exchange early.
 */
const CATCH_UP_CHANGES = 32;
/**
 * Number of joins and leaves, as a fraction of the cluster size, after which the next push/pull starts early.
 * {@linkcode CATCH_UP_CHANGES} applies instead if it is higher.
 */
const CATCH_UP_SHARE = 1 / 32;
/**
 * Base delay before an early push/pull, in milliseconds. {@linkcode CATCH_UP_MS_PER_NODE} is added for each node of the cluster,
 * and jitter of up to ±50% is applied to the sum.
 */
const CATCH_UP_MS = 1_000;
/**
 * Delay that is added to {@linkcode CATCH_UP_MS} for each node of the cluster, in milliseconds. The size of a push/pull grows with
 * the number of nodes.
 */
const CATCH_UP_MS_PER_NODE = 0.5;

/**
 * Returns the push/pull interval for a cluster size of `nodes`. It is `intervalMs` in small clusters, and grows with the logarithm
 * of the size in larger ones.
 */
export function pushPullScale(intervalMs: number, nodes: number): number {
  if (nodes <= SCALE_THRESHOLD) return intervalMs;
  return intervalMs * (Math.ceil(Math.log2(nodes) - Math.log2(SCALE_THRESHOLD)) + 1);
}

/**
 * Anti-entropy: periodically exchanges full states with a random node, and more often while many nodes join or leave. After a mass
 * restart or a healed partition, this converges faster than gossip.
 */
export class AntiEntropy {
  readonly #ctx: Context;
  readonly #exchange: () => void;
  #timer: Timer | undefined;
  /**
   * Whether the next exchange of the full gossip state (push/pull) was scheduled early, because many nodes
   * joined or left.
   */
  #isEarly = false;
  /** Number of nodes that have joined or left since the last exchange of the full state (push/pull) began. */
  #changes = 0;

  /** `exchange` starts one push/pull. */
  constructor(ctx: Context, exchange: () => void) {
    this.#ctx = ctx;
    this.#exchange = exchange;
  }

  /**
   * Starts the periodic exchanges of the full gossip state (push/pull), after a random delay of up to one
   * interval.
   */
  start(): void {
    const { nowMs, random, config } = this.#ctx;
    this.#arm(nowMs + random.float() * config.pushPullIntervalMs);
  }

  /**
   * Records that a node has joined or left. After many such changes, the next exchange of full states is
   * brought forward.
   */
  changed(): void {
    this.#changes++;
    if (this.#isEarly || this.#timer === undefined) return;
    const { table, nowMs } = this.#ctx;
    if (this.#changes < Math.max(CATCH_UP_CHANGES, table.size * CATCH_UP_SHARE)) return;
    const atMs = nowMs + this.#pauseMs();
    if (atMs >= this.#timer.atMs) return;
    this.#timer.cancel();
    this.#arm(atMs);
    this.#isEarly = true;
  }

  #pauseMs(): number {
    const { table, random } = this.#ctx;
    return (CATCH_UP_MS + table.size * CATCH_UP_MS_PER_NODE) * (0.5 + random.float());
  }

  #arm(atMs: number): void {
    this.#timer = this.#ctx.timers.set(atMs, () => this.#due());
  }

  #due(): void {
    const { config, table, nowMs } = this.#ctx;
    const scaledMs = pushPullScale(config.pushPullIntervalMs, table.size);
    // Go back to the normal push/pull interval if no node has joined or left since the last exchange, because
    // this node's member list is then as complete as those of its peers.
    this.#isEarly &&= this.#changes > 0;
    this.#changes = 0;
    this.#arm(nowMs + (this.#isEarly ? Math.min(scaledMs, this.#pauseMs()) : scaledMs));
    this.#exchange();
  }
}
