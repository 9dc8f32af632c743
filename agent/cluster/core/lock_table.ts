import { MAX_CLAIMS, SETTLED_CLAIM_MS } from "./limits.ts";

/** Request to acquire, renew or release a claim (a short lease on a key). Sent to an arbiter, a node that grants claims. */
export interface ClaimRequest {
  key: string;
  /** Random id of the claim; the same in all its requests. */
  claimant: string;
  /** Description of the claim's holder. The arbiter reports it to other claimants of the same key. */
  holder: string;
  /** Duration of the lease, in milliseconds. Zero releases the claim. */
  leaseMs: number;
  /**
   * Id of the node whose state was changed under this claim; empty if there is none. Set only in the request that releases the
   * claim.
   */
  nodeId: string;
}

/** Response of an arbiter. */
export interface ClaimAnswer {
  granted: boolean;
  /** Description of the current holder if the claim is refused; empty if it is granted. */
  holder: string;
  /**
   * Id of the node whose state was changed under the previous claim on this key; empty if there is none. The claimant must fetch
   * this state before it continues.
   */
  nodeId: string;
}

interface Entry {
  /**
   * Random id of the claim; empty after its release. A released entry remains for a while, because the next claimant needs its
   * `nodeId`.
   */
  claimant: string;
  holder: string;
  nodeId: string;
  untilMs: number;
}

/**
 * Claims that an arbiter has granted, at most one per key. They prevent concurrent operations on several nodes.
 *
 * Claims are not persisted. If the arbiters of a key change, a new arbiter may grant a claim although another node still holds one.
 * The cluster repairs the resulting conflict later.
 */
export class ClaimLedger {
  readonly #entries = new Map<string, Entry>();

  get size(): number {
    return this.#entries.size;
  }

  /** Acquires, renews or releases a claim. `nowMs` is monotonic time. */
  handle(nowMs: number, { key, claimant, holder, leaseMs, nodeId }: ClaimRequest): ClaimAnswer {
    let entry = this.#entries.get(key);
    if (entry !== undefined && entry.untilMs <= nowMs) entry = undefined;
    if (entry !== undefined && entry.claimant !== "" && entry.claimant !== claimant) {
      return { granted: false, holder: entry.holder, nodeId: "" };
    }
    const changed = nodeId || entry?.nodeId || "";
    // Reinserted, so that the map is in LRU order.
    this.#entries.delete(key);
    if (leaseMs > 0) this.#set(nowMs, key, { claimant, holder, nodeId: changed, untilMs: nowMs + leaseMs });
    else if (changed !== "") {
      this.#set(nowMs, key, { claimant: "", holder: "", nodeId: changed, untilMs: nowMs + SETTLED_CLAIM_MS });
    }
    return { granted: true, holder: "", nodeId: changed };
  }

  #set(nowMs: number, key: string, entry: Entry): void {
    if (this.#entries.size >= MAX_CLAIMS) this.#makeRoom(nowMs);
    this.#entries.set(key, entry);
  }

  #makeRoom(nowMs: number): void {
    for (const [key, { claimant, untilMs }] of this.#entries) {
      if (untilMs <= nowMs || claimant === "") this.#entries.delete(key);
    }
    if (this.#entries.size >= MAX_CLAIMS) this.#entries.delete(this.#entries.keys().next().value!);
  }
}
