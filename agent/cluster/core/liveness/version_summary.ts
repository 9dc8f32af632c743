import { hashText } from "../rendezvous.ts";

/**
 * The fields of a `NodeView` that go into the digests by which two nodes compare the states that they know.
 */
interface Summarized {
  readonly id: string;
  readonly kind: string;
  readonly life: string;
  readonly state: { hash: bigint } | undefined;
  summand: number;
}

/**
 * Number of hash buckets into which nodes are divided for comparing state versions. Part of the protocol,
 * like {@linkcode bucketOf}.
 */
export const BUCKETS = 128;

/** Returns the index of the hash bucket in which a node's state version is compared with other nodes. */
export function bucketOf(nodeId: string): number {
  return hashText(nodeId)[0] & (BUCKETS - 1);
}

/**
 * Digests of the states of all live nodes. Two nodes compare these digests to find out cheaply which states
 * they disagree on.
 */
export class VersionSummary {
  readonly #buckets = new Uint32Array(BUCKETS);

  /**
   * Updates the digests with which nodes compare their knowledge of each other's states. Must be called
   * whenever a node's state, reachability or kind has changed.
   */
  update(view: Summarized): void {
    const { kind, life, state } = view;
    this.#set(view, kind === "hypercore" && life === "live" && state ? summandOf(state.hash) : 0);
  }

  remove(view: Summarized): void {
    this.#set(view, 0);
  }

  /**
   * Returns one digest of the nodes' state versions for each hash bucket of nodes. `own` is the local node's
   * state, which is included in its bucket.
   */
  buckets(own: { nodeId: string; hash: bigint }): Uint32Array {
    const buckets = this.#buckets.slice();
    buckets[bucketOf(own.nodeId)] ^= summandOf(own.hash);
    return buckets;
  }

  /**
   * Returns a digest of all nodes' states, including this node's (`own`). It is the XOR of all {@linkcode
   * buckets}.
   */
  total(own: { hash: bigint }): number {
    return this.#buckets.reduce((all, bucket) => all ^ bucket, summandOf(own.hash));
  }

  #set(view: Summarized, summand: number): void {
    this.#buckets[bucketOf(view.id)] ^= view.summand ^ summand;
    view.summand = summand;
  }
}

/**
 * Reduces a state's hash to 30 bits, which V8 stores without an allocation. The hash already includes the
 * node's id and the state's version.
 */
function summandOf(hash: bigint): number {
  return Number(hash & 0x3fff_ffffn);
}
