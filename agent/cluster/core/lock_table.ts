import { MAX_LOCKS, RELEASED_LOCK_MS } from "./limits.ts";

/** Request to acquire, renew or release a lock on a key. Sent to an arbiter, a node that grants locks. */
export interface LockRequest {
  key: string;
  /** Random id of the lock; the same in all its requests. */
  token: string;
  /** Description of the lock's holder. The arbiter reports it to others who ask for the same key. */
  holder: string;
  /** Duration of the lease, in milliseconds. Zero releases the lock. */
  leaseMs: number;
  /**
   * Id of the node whose state was changed under this lock; empty if there is none. Set only in the request that releases the
   * lock.
   */
  nodeId: string;
}

/** Response of an arbiter. */
export interface LockAnswer {
  granted: boolean;
  /** Description of the current holder if the lock is refused; empty if it is granted. */
  holder: string;
  /**
   * Id of the node whose state was changed under the previous lock on this key; empty if there is none. The caller must fetch
   * this state before it continues.
   */
  nodeId: string;
}

interface Entry {
  /**
   * Random id of the lock; empty after its release. A released entry remains for a while, because the next holder needs its
   * `nodeId`.
   */
  token: string;
  holder: string;
  nodeId: string;
  untilMs: number;
}

/**
 * Locks that an arbiter has granted, at most one per key. They prevent concurrent operations on several nodes.
 *
 * Locks are not persisted. If the arbiters of a key change, a new arbiter may grant a lock although another node still holds one.
 * The cluster repairs the resulting conflict later.
 */
export class LockTable {
  readonly #entries = new Map<string, Entry>();

  get size(): number {
    return this.#entries.size;
  }

  /** Acquires, renews or releases a lock. `nowMs` is monotonic time. */
  handle(nowMs: number, { key, token, holder, leaseMs, nodeId }: LockRequest): LockAnswer {
    let entry = this.#entries.get(key);
    if (entry !== undefined && entry.untilMs <= nowMs) entry = undefined;
    if (entry !== undefined && entry.token !== "" && entry.token !== token) {
      return { granted: false, holder: entry.holder, nodeId: "" };
    }
    const changed = nodeId || entry?.nodeId || "";
    // Reinserted, so that the map is in LRU order.
    this.#entries.delete(key);
    if (leaseMs > 0) this.#set(nowMs, key, { token, holder, nodeId: changed, untilMs: nowMs + leaseMs });
    else if (changed !== "") {
      this.#set(nowMs, key, { token: "", holder: "", nodeId: changed, untilMs: nowMs + RELEASED_LOCK_MS });
    }
    return { granted: true, holder: "", nodeId: changed };
  }

  #set(nowMs: number, key: string, entry: Entry): void {
    if (this.#entries.size >= MAX_LOCKS) this.#makeRoom(nowMs);
    this.#entries.set(key, entry);
  }

  #makeRoom(nowMs: number): void {
    for (const [key, { token, untilMs }] of this.#entries) {
      if (untilMs <= nowMs || token === "") this.#entries.delete(key);
    }
    if (this.#entries.size >= MAX_LOCKS) this.#entries.delete(this.#entries.keys().next().value!);
  }
}
