import type { WorkerLeaseRequest } from "../../../../proto/gen/hypercore/v1/worker_lease_pb.ts";
import { WORKER_FAILOVER_MS } from "../../../spec/failover.ts";

export type VoteRequest = Omit<WorkerLeaseRequest, "$typeName">;

export interface SavedVote {
  key: string;
  nodeId: string;
  isPinned: boolean;
}

interface Vote extends SavedVote {
  /** The latest request for this vote. Absent if the previous agent has given it. */
  request?: VoteRequest;
  untilMs: number;
  isSaved: boolean;
}

export interface VotesOptions {
  /** The votes that the previous agent has stored. */
  saved: readonly SavedVote[];
  /** When this agent started, in monotonic milliseconds. */
  startedMs: number;
  isRevoked(nodeId: string): boolean;
}

/**
 * One node's votes on the leases of single workers. It gives its vote on a key to one node at a time, until that
 * node releases the lease or has not renewed it for {@linkcode WORKER_FAILOVER_MS}. A pinned vote does not expire
 * unless its node is revoked. A vote is confirmed only once it is stored, so that no crash breaks that promise.
 */
export class Votes {
  readonly #isRevoked: VotesOptions["isRevoked"];
  readonly #votes: Map<string, Vote>;

  constructor({ saved, startedMs, isRevoked }: VotesOptions) {
    const untilMs = startedMs + WORKER_FAILOVER_MS;
    this.#isRevoked = isRevoked;
    this.#votes = new Map(saved.map((vote) => [vote.key, { ...vote, untilMs, isSaved: true }]));
  }

  /** Replaces the votes for a node with those that it asks for, as far as no other node has them. */
  vote(nodeId: string, request: VoteRequest, nowMs: number): void {
    const own = this.list(nowMs).filter((vote) => vote.nodeId === nodeId).map(({ key }) => key);
    const asked = new Set(request.keys);
    for (const key of asked.union(new Set(own))) {
      const vote = this.#votes.get(key);
      if (vote !== undefined && (vote.nodeId !== nodeId || isOlder(request, vote.request))) continue;
      const renewed = {
        request,
        isPinned: request.pinned.includes(key),
        untilMs: nowMs + WORKER_FAILOVER_MS,
      };
      if (!asked.has(key)) this.#votes.delete(key);
      else if (vote !== undefined && (vote.isPinned || !renewed.isPinned)) Object.assign(vote, renewed);
      else this.#votes.set(key, { ...renewed, key, nodeId, isSaved: false });
    }
  }

  /** Returns the response to a request that {@linkcode vote} has handled: by key, the node that has the vote. */
  holders(nodeId: string, request: VoteRequest): Record<string, string> {
    const votes = request.keys.flatMap((key) => this.#votes.get(key) ?? [])
      .filter((vote) => vote.nodeId !== nodeId || (vote.isSaved && vote.request === request));
    return Object.fromEntries(votes.map(({ key, nodeId }) => [key, nodeId]));
  }

  /** Returns the votes that are in force. */
  list(nowMs: number): SavedVote[] {
    for (const [key, { nodeId, isPinned, untilMs }] of this.#votes) {
      if (nowMs >= untilMs && (!isPinned || this.#isRevoked(nodeId))) this.#votes.delete(key);
    }
    return [...this.#votes.values()].map(({ key, nodeId, isPinned }) => ({ key, nodeId, isPinned }));
  }

  /** Returns the votes to store, and the function to call once they are on disk. */
  snapshot(nowMs: number): { votes: SavedVote[]; saved(): void } {
    const [votes, included] = [this.list(nowMs), [...this.#votes.values()]];
    return { votes, saved: () => included.forEach((vote) => vote.isSaved = true) };
  }
}

function isOlder({ incarnation, sequence }: VoteRequest, other: VoteRequest | undefined): boolean {
  if (other === undefined) return false;
  return incarnation === other.incarnation ? sequence < other.sequence : incarnation < other.incarnation;
}
