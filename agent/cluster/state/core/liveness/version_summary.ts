import { hashText } from "../rendezvous.ts";

/** The part of a `NodeView` that is summarized. */
interface Summarized {
  readonly id: string;
  readonly kind: string;
  readonly life: string;
  readonly state: { hash: bigint } | undefined;
  summand: number;
}

/** Number of buckets. It is part of the protocol, like {@linkcode bucketOf}. */
export const BUCKETS = 128;

/** Returns the index of a node's bucket. */
export function bucketOf(nodeId: string): number {
  return hashText(nodeId)[0] & (BUCKETS - 1);
}

/** Digests of the states of all live nodes, by which two nodes find out cheaply whether and where their knowledge differs. */
export class VersionSummary {
  readonly #buckets = new Uint32Array(BUCKETS);

  /** Must be called after each change of a node's state, reachability or kind. */
  update(view: Summarized): void {
    const { kind, life, state } = view;
    this.#set(view, kind === "hypercore" && life === "live" && state ? summandOf(state.hash) : 0);
  }

  remove(view: Summarized): void {
    this.#set(view, 0);
  }

  /** Returns the buckets, including this node with the hash of its own state. */
  buckets(own: { nodeId: string; hash: bigint }): Uint32Array {
    const buckets = this.#buckets.slice();
    buckets[bucketOf(own.nodeId)] ^= summandOf(own.hash);
    return buckets;
  }

  /** Returns the XOR of all {@linkcode buckets}. */
  total(own: { hash: bigint }): number {
    return this.#buckets.reduce((all, bucket) => all ^ bucket, summandOf(own.hash));
  }

  #set(view: Summarized, summand: number): void {
    this.#buckets[bucketOf(view.id)] ^= view.summand ^ summand;
    view.summand = summand;
  }
}

/** A state's hash covers the node's id and the version. V8 stores 30 bits without an allocation. */
function summandOf(hash: bigint): number {
  return Number(hash & 0x3fff_ffffn);
}
