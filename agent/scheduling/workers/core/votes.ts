import type { WorkerLeaseRequest } from "../../../../proto/gen/hypercore/v1/worker_lease_pb.ts";
import { WORKER_FAILOVER_MS } from "../../../spec/failover.ts";

export type VoteRequest = Omit<WorkerLeaseRequest, "$typeName">;

export interface VotesOptions {
  /** When this agent started, in monotonic milliseconds. */
  startedMs: number;
  /** Reports whether this node reaches all members. */
  reachesAll(): boolean;
  /** Reports whether a node whose agent has stopped is still a member, and has not started a later agent. */
  isStillStopped(nodeId: string, incarnation: bigint): boolean;
}

/**
 * One node's votes on the leases of single workers. It gives its vote on a key to one node at a time, until
 * that node releases the lease or has not renewed it for {@linkcode WORKER_FAILOVER_MS}.
 */
export class Votes {
  readonly #options: VotesOptions;
  /** By node id, the node's latest request and the keys for which it has this node's vote. */
  readonly #given = new Map<string, { request: VoteRequest; keys: ReadonlySet<string>; untilMs: number }>();

  constructor(options: VotesOptions) {
    this.#options = options;
  }

  /** Handles a node's request. Returns, by key, the id of the node that has the vote afterwards. */
  vote(nodeId: string, request: VoteRequest, nowMs: number): Record<string, string> {
    const { startedMs, reachesAll, isStillStopped } = this.#options;
    for (const [id, { request: { isStopping, incarnation }, untilMs }] of this.#given) {
      if (nowMs >= untilMs && !(isStopping && isStillStopped(id, incarnation))) this.#given.delete(id);
    }
    const last = this.#given.get(nodeId)?.request;
    if (last?.incarnation === request.incarnation && last.sequence >= request.sequence) return {};
    // Votes are not stored, so the previous agent may have given one to a node that is now cut off.
    const mayHaveVoted = nowMs - startedMs < WORKER_FAILOVER_MS && !reachesAll();
    const asked = [...request.held, ...mayHaveVoted ? [] : request.wanted];
    this.#given.delete(nodeId);
    const holderOf = (key: string) => this.#given.entries().find(([, { keys }]) => keys.has(key))?.[0];
    const holders = Object.fromEntries(asked.map((key) => [key, holderOf(key) ?? nodeId]));
    const keys = new Set(asked.filter((key) => holders[key] === nodeId));
    this.#given.set(nodeId, { request, keys, untilMs: nowMs + WORKER_FAILOVER_MS });
    return holders;
  }
}
