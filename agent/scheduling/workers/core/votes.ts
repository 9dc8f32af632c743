import type { WorkerLeaseRequest } from "../../../../proto/gen/hypercore/v1/worker_lease_pb.ts";
import { WORKER_FAILOVER_MS } from "../../../spec/failover.ts";

export type VoteRequest = Omit<WorkerLeaseRequest, "$typeName">;

export interface VotesOptions {
  /** When this agent started, in monotonic milliseconds. */
  startedMs: number;
  /** Reports whether this node reaches all members. */
  reachesAll(): boolean;
  /** Returns the incarnation of a node's latest agent that this node knows of, or 0 if it knows of none. */
  incarnationOf(nodeId: string): bigint;
  isRevoked(nodeId: string): boolean;
}

/** The votes for one node that an agent leaves to its successor. */
export interface SavedVotes {
  nodeId: string;
  keys: string[];
  /** The incarnation of that node's agent if it has stopped, otherwise 0. */
  incarnation: number;
}

interface Given {
  /** The node's latest request. Absent if the previous agent has given these votes. */
  request?: VoteRequest;
  keys: Set<string>;
  untilMs: number;
  /** If set, the votes do not expire before a later incarnation of the node is known, or the node is revoked. */
  keptFor?: bigint;
}

/**
 * One node's votes on the leases of single workers. It gives its vote on a key to one node at a time, until
 * that node releases the lease or has not renewed it for {@linkcode WORKER_FAILOVER_MS}.
 */
export class Votes {
  readonly #options: VotesOptions;
  /** By node id, the keys for which that node has this node's vote. */
  readonly #given = new Map<string, Given>();

  constructor(options: VotesOptions) {
    this.#options = options;
  }

  /** Handles a node's request. Returns, by key, the id of the node that has the vote afterwards. */
  vote(nodeId: string, request: VoteRequest, nowMs: number): Record<string, string> {
    const { startedMs, reachesAll } = this.#options;
    this.#expire(nowMs);
    const last = this.#given.get(nodeId)?.request;
    if (last?.incarnation === request.incarnation && last.sequence >= request.sequence) return {};
    // A crash loses the votes, so the previous agent may have given one to a node that is now cut off.
    const mayHaveVoted = nowMs - startedMs < WORKER_FAILOVER_MS && !reachesAll();
    const asked = [...request.held, ...mayHaveVoted ? [] : request.wanted];
    this.#given.delete(nodeId);
    // A lease may have changed hands while this agent was stopped.
    for (const given of this.#given.values()) {
      if (given.request === undefined) given.keys = given.keys.difference(new Set(request.held));
    }
    const holderOf = (key: string) => this.#given.entries().find(([, { keys }]) => keys.has(key))?.[0];
    const holders = Object.fromEntries(asked.map((key) => [key, holderOf(key) ?? nodeId]));
    this.#given.set(nodeId, {
      request,
      keys: new Set(asked.filter((key) => holders[key] === nodeId)),
      untilMs: nowMs + WORKER_FAILOVER_MS,
      keptFor: request.isStopping ? request.incarnation : undefined,
    });
    return holders;
  }

  /** Returns the votes that are in force. */
  save(nowMs: number): SavedVotes[] {
    this.#expire(nowMs);
    return [...this.#given].filter(([, { keys }]) => keys.size > 0)
      .map(([nodeId, { keys, keptFor = 0n }]) => ({ nodeId, keys: [...keys], incarnation: Number(keptFor) }));
  }

  /**
   * Adopts the previous agent's votes, before the first request. A stopped agent does not count toward a majority,
   * so their holders may have renewed the leases alone. A vote therefore stays while nothing is known of its holder.
   */
  restore(saved: readonly SavedVotes[]): void {
    for (const { nodeId, keys, incarnation } of saved) {
      this.#given.set(nodeId, { keys: new Set(keys), untilMs: -Infinity, keptFor: BigInt(incarnation) });
    }
  }

  #expire(nowMs: number): void {
    const { incarnationOf, isRevoked } = this.#options;
    for (const [id, given] of this.#given) {
      if (given.keptFor !== undefined && !isRevoked(id)) {
        // An agent that is back has the time of one lease to renew the leases of its running workers.
        if (incarnationOf(id) > given.keptFor) {
          this.#given.set(id, { ...given, keptFor: undefined, untilMs: nowMs + WORKER_FAILOVER_MS });
        }
      } else if (nowMs >= given.untilMs) this.#given.delete(id);
    }
  }
}
