import { hkdfSync } from "node:crypto";

/** Maximum number of cluster keys that are used for proofs of membership. Further keys are ignored. */
export const MAX_KEYS = 32;
/** HKDF info string (RFC 5869). */
const INFO = "hypercore peer membership 1";
const KEY_BYTES = 32;

/**
 * Keys with which nodes prove membership to each other. They are derived from the cluster keys: the cluster's secrets or, if it has
 * none, its gossip keys. Derived keys are cached, so they can be compared with `===`.
 */
export class PeerKeys {
  readonly #clusterKeys: () => readonly Uint8Array[];
  readonly #isEnrolled: () => boolean;
  #derived = new Map<string, Uint8Array>();

  /**
   * `clusterKeys` returns the current cluster keys, the primary key first. `isEnrolled` reports whether nodes
   * must be enrolled to be members of this cluster.
   */
  constructor(clusterKeys: () => readonly Uint8Array[], isEnrolled = () => false) {
    this.#isEnrolled = isEnrolled;
    this.#clusterKeys = clusterKeys;
  }

  /** Returns the keys derived from the current cluster keys, the primary first. */
  current(): readonly Uint8Array[] {
    const now = new Map<string, Uint8Array>();
    for (const key of this.#clusterKeys().slice(0, MAX_KEYS)) {
      const name = key.toHex();
      now.set(name, this.#derived.get(name) ?? derive(key));
    }
    this.#derived = now;
    return [...now.values()];
  }

  /**
   * Returns whether connections that were authenticated with `key` are still valid. `key` is undefined in a
   * cluster without a gossip key.
   *
   * Always true in a cluster with enrolment (join tokens). There, an open connection stays valid as long as
   * the peer is a member, whichever key it used.
   */
  isInForce(key: Uint8Array | undefined): boolean {
    const keys = this.current();
    return this.#isEnrolled() || (key === undefined ? keys.length === 0 : keys.includes(key));
  }

  /**
   * Reports whether connections that were authenticated with `key` will stay valid once any key rotation in
   * progress has finished.
   */
  isLasting(key: Uint8Array | undefined): boolean {
    return this.#isEnrolled() || key === this.current()[0];
  }
}

function derive(key: Uint8Array): Uint8Array {
  return new Uint8Array(hkdfSync("sha256", key, new Uint8Array(), INFO, KEY_BYTES));
}
