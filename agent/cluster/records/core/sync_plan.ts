import type { Random } from "../../../../gossip/random.ts";
import { backoffMs } from "../../../../runtime/lib/backoff.ts";
import {
  MAX_DIFFERING,
  MAX_FORMER_DIGESTS,
  MAX_PULLS,
  PULL_ATTEMPTS,
  PULL_RETRY_MS,
  PULL_SPREAD_MAX_MS,
  PULL_SPREAD_MS,
  SLOW_PULL_MS,
} from "./limits.ts";

/** A member whose records differ from this node's. */
interface Differing {
  /** Digest of the member's records, as last announced. */
  digest: bigint;
  /** Whether fetching this member's records is scheduled, for the time `dueMs`. */
  isPending: boolean;
  /**
   * Digest of the member's records at the last successful transfer. If the member announces the same digest again, it has no new
   * records for this node.
   */
  fetched?: bigint;
  dueMs: number;
  failures: number;
}

/** Schedules transfers of records from other members. Times are monotonic, in milliseconds. */
export class SyncPlan {
  readonly #random: Random;
  readonly #differing = new Map<string, Differing>();
  /** Start times of the running transfers of records from other members, by the member's node id. */
  readonly #running = new Map<string, number>();
  /** Past digests of this node's records, the oldest first. */
  readonly #former = new Set<bigint>();

  constructor(random: Random) {
    this.#random = random;
  }

  /**
   * Number of members whose replicated cluster records are currently known to differ from the records on this
   * node.
   */
  get size(): number {
    return this.#differing.size;
  }

  /**
   * Id of the member that has most recently announced that its records differ from this node's; undefined if
   * there is none.
   */
  get latest(): string | undefined {
    return [...this.#differing.keys()].at(-1);
  }

  /**
   * Schedules fetching the records of a member whose records differ from this node's. `digest` is the digest
   * of the member's records. `nodes` is the number of members; the more there are, the longer the random
   * delay can be.
   */
  differs(nodeId: string, digest: bigint, { nowMs, nodes }: { nowMs: number; nodes: number }): void {
    const known = this.#differing.get(nodeId);
    if (known !== undefined && (known.digest === digest || known.fetched === digest)) return;
    const spreadMs = Math.min(PULL_SPREAD_MS * nodes, PULL_SPREAD_MAX_MS);
    const dueMs = known?.isPending ? known.dueMs : nowMs + this.#random.float() * spreadMs;
    this.#differing.delete(nodeId);
    this.#differing.set(nodeId, { digest, isPending: true, fetched: known?.fetched, dueMs, failures: 0 });
    if (this.#differing.size <= MAX_DIFFERING) return;
    const [oldest] = this.#differing.keys();
    this.#differing.delete(oldest);
  }

  /**
   * Remembers a digest of this node's records. A member that later announces this digest is merely behind and
   * will fetch the missing records itself, so this node need not contact it. Otherwise, all members would
   * connect to a lagging member and slow it down further.
   */
  had(digest: bigint): void {
    if (this.#former.add(digest).size > MAX_FORMER_DIGESTS) {
      this.#former.delete(this.#former.keys().next().value!);
    }
  }

  /**
   * Schedules a fetch of records from each member whose records differ from this node's, even if this node
   * has already fetched from that member.
   */
  repeat(nowMs: number): void {
    this.#former.clear();
    for (const [nodeId, { digest }] of this.#differing) {
      this.#differing.set(nodeId, { digest, isPending: true, dueMs: nowMs, failures: 0 });
    }
  }

  /** Cancels the planned fetch of records from a member whose records are now the same as this node's. */
  agrees(nodeId: string): void {
    this.#differing.delete(nodeId);
  }

  /**
   * Returns the members from which to fetch records now, and marks these transfers as running. `own` is the
   * digest of this node's records. Members whose digest equals `own` or one of this node's past digests are
   * skipped.
   */
  due(nowMs: number, own: bigint): string[] {
    const due: string[] = [];
    for (const [nodeId, member] of this.#differing) {
      if (!this.#hasCapacity(nowMs)) break;
      if (!member.isPending || member.dueMs > nowMs || this.#running.has(nodeId)) continue;
      // Skip the fetch if the member's digest equals a current or earlier digest of this node's records. This
      // node then already has all of that member's records.
      if (member.digest === own || this.#former.has(member.digest)) this.#differing.delete(nodeId);
      else {
        member.isPending = false;
        this.#running.set(nodeId, nowMs);
        due.push(nodeId);
      }
    }
    return due;
  }

  /**
   * Handles the end of fetching records from another member. `digest` is the digest of that member's records;
   * absent if the fetch failed.
   */
  done(nodeId: string, { digest, nowMs }: { digest?: bigint; nowMs: number }): void {
    this.#running.delete(nodeId);
    const member = this.#differing.get(nodeId);
    if (member === undefined) return;
    if (digest !== undefined) {
      member.fetched = digest;
      // No further fetch is needed if the fetched records match the digest that the member last announced.
      // Otherwise they have changed again, and another fetch stays pending.
      if (member.digest === digest) member.isPending = false;
      member.failures = 0;
    } else if (++member.failures >= PULL_ATTEMPTS) this.#differing.delete(nodeId);
    else {
      member.isPending = true;
      const pauseMs = backoffMs(member.failures, { firstMs: PULL_RETRY_MS });
      member.dueMs = nowMs + pauseMs * (0.5 + this.#random.float());
    }
  }

  /**
   * Returns the time at which the next fetch of another member's records can start. Returns Infinity if none
   * is pending, or if the maximum number of fetches is running.
   */
  nextMs(nowMs: number): number {
    let nextMs = Infinity;
    for (const [nodeId, member] of this.#differing) {
      if (member.isPending && !this.#running.has(nodeId)) nextMs = Math.min(nextMs, member.dueMs);
    }
    if (nextMs === Infinity || this.#hasCapacity(nowMs)) return nextMs;
    if (this.#running.size >= MAX_PULLS) return Infinity;
    return Math.max(nextMs, Math.max(...this.#running.values()) + SLOW_PULL_MS);
  }

  /**
   * Reports whether another transfer may start. Usually one transfer fetches all missing records, so a second one starts only if
   * all running transfers are slow.
   */
  #hasCapacity(nowMs: number): boolean {
    if (this.#running.size >= MAX_PULLS) return false;
    return [...this.#running.values()].every((startMs) => nowMs - startMs >= SLOW_PULL_MS);
  }
}
