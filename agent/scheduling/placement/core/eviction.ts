/**
 * When one of two instances of a workload may end in favor of the other; see docs/explanations/applications.md. First all reachable nodes
 * acknowledge that they route to the remaining instance. Then its node confirms that it keeps it.
 *
 * @module
 */

/** Time for which a node that counts as live is asked again if it does not answer, milliseconds. */
export const PATIENCE_MS = 10_000;
const ASK_AGAIN_MS = 500;
/** Time that gossip gets to reach the nodes that cannot acknowledge their routes, milliseconds. */
export const GOSSIP_MARGIN_MS = 2_000;

/** State of a node's instance. `idle`: it exists, but receives no requests. `leaving`: it may end in favor of another one. */
export type Presence = "serving" | "idle" | "leaving" | "absent";

/** Outcome of a call that has failed. `down`: the node no longer counts as live. */
export type NoAnswer = "silent" | "down";

/** A node's answer to the request to update its routes. */
export type RouteAnswer = "applied" | NoAnswer;

/** A dialogue with one node. After `ask`, its driver calls that node and passes the answer. It passes a monotonic time after each step. */
export type Dialogue<Answer, T> = Generator<
  "ask" | { pauseMs: number },
  T,
  { answer?: Answer; nowMs: number }
>;

/** Waits until a node routes to the remaining instance. Returns false if it counts as live, but has not confirmed that in time. */
export function* awaitRoute(nowMs: number): Dialogue<RouteAnswer, boolean> {
  const answer = yield* askPatiently<RouteAnswer>(nowMs);
  return answer !== "silent";
}

/**
 * Keeps the instances of a workload from ending in favor of each other. As in Dekker's algorithm, a node marks its instance as leaving
 * before it asks the other node. So if both ask at once, at least one is refused.
 */
export class Departures {
  /** Number of open questions, by workload id. */
  readonly #asking = new Map<string, number>();
  readonly #local: (id: string) => Presence;

  /** `local` returns the state of this node's instance of a workload. */
  constructor(local: (id: string) => Presence) {
    this.#local = local;
  }

  /** Returns this node's answer to one that wants to end its own instance. */
  presenceOf(id: string): Presence {
    return this.#asking.has(id) ? "leaving" : this.#local(id);
  }

  /**
   * Asks the node of the remaining instance, and calls `stop` if that keeps it. `stop` must make the local instance `absent` before it
   * returns. Otherwise returns why the local instance stays.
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
