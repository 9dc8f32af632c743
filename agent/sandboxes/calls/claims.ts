import { AbortScope } from "../../../runtime/lib/async.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";

/** Maximum time for which a claim waits for a new member, in milliseconds. It then fails with `timeout`. */
export const MAX_CLAIM_WAIT_MS = 120_000;

/** The nodes that a claim can ask. */
export interface ClaimNodes {
  /** Ids of the live nodes. The first is this node. */
  live(): readonly string[];
  /** Returns the number of ready members on each node that has members of the pool. The figures can be outdated. */
  readyByNode(pool: string): ReadonlyMap<string, number>;
}

/** Claims a member on one node, and returns the sandbox's id. Without `waits`, returns "" if no member is ready. */
export type AskNode = (nodeId: string, options: { waits: boolean; signal: AbortSignal }) => Promise<string>;

/** Chooses the node that gives out a sandbox. */
export class Claims {
  readonly #nodes: ClaimNodes;
  /** Number of this node's claims in progress, by the id of the node that was asked. */
  readonly #open = new Map<string, number>();

  constructor(nodes: ClaimNodes) {
    this.#nodes = nodes;
  }

  /**
   * Takes a ready member from another node, or else waits on one node after the other. If a node's response is
   * lost, its sandbox expires unused. Throws `exhausted` only if a limit or a full node has prevented a new member.
   */
  async claim(pool: string, { ask, signal }: { ask: AskNode; signal: AbortSignal }): Promise<string> {
    const action = `get a sandbox from pool "${pool}"`;
    using scope = new AbortScope([signal], { timeoutMs: MAX_CLAIM_WAIT_MS });
    const failures: RuntimeError[] = [];
    for (const { nodeId, waits } of this.#attempts(pool)) {
      this.#count(nodeId, 1);
      try {
        const id = await ask(nodeId, { waits, signal: scope.signal });
        if (id !== "") return id;
      } catch (error) {
        if (signal.aborted) throw cannot(action, "canceled", "the client disconnected", { cause: error });
        if (scope.signal.aborted) {
          const reason = `no member became ready within ${
            MAX_CLAIM_WAIT_MS / 1_000
          } s; "hypercore check" says why`;
          throw cannot(action, "timeout", reason, { cause: error });
        }
        if (!(error instanceof RuntimeError) || ["invalid", "denied"].includes(error.code)) throw error;
        if (waits) failures.push(error);
      } finally {
        this.#count(nodeId, -1);
      }
    }
    throw failures.find(({ code }) => code === "exhausted") ?? failures[0];
  }

  /** Yields the nodes to ask. Each choice is made when it is needed, so that concurrent claims spread out. */
  *#attempts(pool: string): Generator<{ nodeId: string; waits: boolean }> {
    const live = this.#nodes.live();
    const ready = this.#nodes.readyByNode(pool);
    const open = (id: string) => this.#open.get(id) ?? 0;
    const withReady = live.slice(1).filter((id) => ready.get(id));
    for (const nodeId of byLowest(withReady, (id) => open(id) - (ready.get(id) ?? 0))) {
      yield { nodeId, waits: false };
    }
    // A node without members may be unable to run the pool, so it is asked last.
    for (const nodes of [live.filter((id) => ready.has(id)), live.filter((id) => !ready.has(id))]) {
      for (const nodeId of byLowest(nodes, open)) yield { nodeId, waits: true };
    }
  }

  #count(nodeId: string, change: 1 | -1): void {
    const count = (this.#open.get(nodeId) ?? 0) + change;
    if (count === 0) this.#open.delete(nodeId);
    else this.#open.set(nodeId, count);
  }
}

/** Yields each node once, always the one whose rank is lowest at that moment. */
function* byLowest(nodeIds: readonly string[], rankOf: (nodeId: string) => number): Generator<string> {
  const left = [...nodeIds];
  while (left.length > 0) {
    const ranks = left.map(rankOf);
    yield* left.splice(ranks.indexOf(Math.min(...ranks)), 1);
  }
}
