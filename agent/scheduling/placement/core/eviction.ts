/**
 * Decides when one of two instances of a workload may stop in favor of the other; see
 * docs/explanations/applications.md. First, all reachable nodes acknowledge that they route to the remaining
 * instance. Then that instance's node confirms that it keeps the instance.
 *
 * @module
 */

/** How long to keep retrying a node that counts as live but does not respond, in milliseconds. */
export const PATIENCE_MS = 10_000;
const ASK_AGAIN_MS = 500;
/** How long to wait for gossip to reach the nodes that cannot acknowledge their routes, in milliseconds. */
export const GOSSIP_MARGIN_MS = 2_000;

/**
 * The state of a workload's instance on a node. `idle`: the instance exists, but receives no requests.
 * `leaving`: it may be about to stop in favor of another instance.
 */
export type Presence = "serving" | "idle" | "leaving" | "absent";

/**
 * The outcome of a failed call. `silent`: the node did not respond but still counts as live. `down`: the node
 * no longer counts as live.
 */
export type NoAnswer = "silent" | "down";

/** A node's response when asked to update its routes. */
export type RouteAnswer = "applied" | NoAnswer;

/**
 * An exchange with one node, written as a generator without I/O. When it yields `ask`, the driver calls the
 * node and passes back the answer. After every step, the driver also passes the current monotonic time.
 */
export type Dialogue<Answer, T> = Generator<
  "ask" | { pauseMs: number },
  T,
  { answer?: Answer; nowMs: number }
>;

/**
 * Before a duplicate instance of a workload is stopped, waits until a node routes to the instance that
 * remains. Returns false if the node counts as live but has not confirmed the route in time.
 */
export function* awaitRoute(nowMs: number): Dialogue<RouteAnswer, boolean> {
  const answer = yield* askPatiently<RouteAnswer>(nowMs);
  return answer !== "silent";
}

/**
 * Prevents two instances of a workload from each stopping in favor of the other. As in Dekker's algorithm, a
 * node marks its instance as leaving before it asks the other node. So if both ask at once, at least one is
 * rejected.
 */
export class DuplicateStopGuard {
  /** Number of pending requests to other nodes for permission to stop the local instance, by workload id. */
  readonly #asking = new Map<string, number>();
  readonly #local: (id: string) => Presence;

  /** `local` returns the state of this node's instance of a workload. */
  constructor(local: (id: string) => Presence) {
    this.#local = local;
  }

  /**
   * Returns the state of this node's instance of a workload, as reported to another node that wants to stop
   * its own instance of that workload.
   */
  presenceOf(id: string): Presence {
    return this.#asking.has(id) ? "leaving" : this.#local(id);
  }

  /**
   * Removes a duplicate: stops this node's instance of a workload that another node also has. First asks the
   * other node whether it keeps its instance. If so, calls `stop`, which must mark the local instance as
   * `absent` before it returns. Otherwise returns why the local instance must keep running.
   */
  *depart(
    id: string,
    { nowMs, stop }: { nowMs: number; stop: () => void },
  ): Dialogue<Presence | NoAnswer, string | undefined> {
    this.#asking.set(id, (this.#asking.get(id) ?? 0) + 1);
    try {
      const other = yield* askPatiently<Presence | NoAnswer>(nowMs);
      if (other === "serving" || (other === "idle" && this.#local(id) !== "serving")) return void stop();
      return REFUSALS[other];
    } finally {
      const left = this.#asking.get(id)! - 1;
      if (left === 0) this.#asking.delete(id);
      else this.#asking.set(id, left);
    }
  }
}

const REFUSALS = {
  idle: "the other instance is not healthy",
  leaving: "the other instance is about to stop",
  absent: "the other instance has stopped",
  silent: "the node of the other instance does not respond",
  down: "the node of the other instance is unreachable",
};

function* askPatiently<Answer>(startMs: number): Dialogue<Answer, Answer> {
  for (;;) {
    const { answer, nowMs } = yield "ask";
    if (answer !== "silent" || nowMs - startMs >= PATIENCE_MS) return answer!;
    yield { pauseMs: ASK_AGAIN_MS };
  }
}
