import { fromBase64, type IdentityClaim, isSameBytes, PUBLIC_KEY_BYTES, verifyClaim } from "./identity.ts";

/**
 * Maximum number of peers whose public keys this node remembers (pins). {@linkcode PinnedPeers} describes
 * which are dropped first.
 */
export const MAX_PINNED_PEERS = 16_384;

/** The public key that this node has remembered (pinned) for a peer, and expects from it in the future. */
export interface Pin {
  nodeId: string;
  publicKey: Uint8Array;
  /** Number of key rotations that led to this key. */
  rotations: number;
  seenAtMs: number;
}

export type PinVerdict =
  | { accepted: true; change: "none" | "new" | "rotated" }
  | { accepted: false; reason: string };

/**
 * Public keys of peers, pinned at the first contact (trust on first use). A different key is accepted only if
 * a chain of key rotations leads to it from the pinned key. An attacker therefore cannot use a stolen older
 * key or a forged rotation history.
 *
 * At the limit, the least recently seen peer that has never rotated its key is evicted first. Forgetting such
 * a peer is safe: its node id is a hash of its only key, so no other key can be pinned for that id later
 * without a rotation.
 */
export class PinnedPeers {
  /** Pinned keys by node id, least recently seen first. */
  readonly #pins = new Map<string, Pin>();
  readonly #limit: number;

  constructor(options: { limit?: number } = {}) {
    this.#limit = options.limit ?? MAX_PINNED_PEERS;
  }

  get size(): number {
    return this.#pins.size;
  }

  get(nodeId: string): Pin | undefined {
    return this.#pins.get(nodeId);
  }

  /** Verifies a claimed identity, and pins its key if it is new. */
  accept(claim: IdentityClaim, nowMs: number): PinVerdict {
    const verdict = this.check(claim);
    if (!verdict.accepted) return verdict;
    // If this node already trusts the key, keep the stored number of key rotations instead of the number that
    // the peer claims. A peer's rotations are verified only when its key changes.
    const known = verdict.change === "none" ? this.#pins.get(claim.nodeId) : undefined;
    this.#put({
      nodeId: claim.nodeId,
      publicKey: claim.publicKey,
      rotations: known?.rotations ?? claim.rotations.length,
      seenAtMs: nowMs,
    });
    return verdict;
  }

  /**
   * Verifies the identity that a node claims, against the public key that is stored (pinned) for that node.
   * Unlike {@linkcode PinnedPeers.accept}, it does not update the stored key.
   */
  check(claim: IdentityClaim): PinVerdict {
    const pin = this.#pins.get(claim.nodeId);
    if (pin !== undefined && isSameBytes(pin.publicKey, claim.publicKey)) {
      return { accepted: true, change: "none" };
    }
    const verdict = verifyClaim(claim);
    if ("reason" in verdict) return { accepted: false, reason: verdict.reason };
    if (pin !== undefined) {
      if (claim.rotations.length <= pin.rotations) {
        return {
          accepted: false,
          reason: "it has replaced this key with a newer one, or the key is not its own",
        };
      }
      if (!isSameBytes(verdict.keys[pin.rotations], pin.publicKey)) {
        return { accepted: false, reason: "its key rotations do not start from the pinned key" };
      }
    }
    return { accepted: true, change: pin === undefined ? "new" : "rotated" };
  }

  /** Returns all pinned keys in the JSON format of {@linkcode PinnedPeers.load}, least recently seen first. */
  dump(): Record<string, string | number>[] {
    return [...this.#pins.values()].map((pin) => ({
      node_id: pin.nodeId,
      public_key: pin.publicKey.toBase64(),
      rotations: pin.rotations,
      seen_at_ms: pin.seenAtMs,
    }));
  }

  /** Loads entries from {@linkcode PinnedPeers.dump}. Invalid entries are skipped and counted. */
  load(entries: readonly unknown[]): { unreadable: number } {
    let unreadable = 0;
    for (const entry of entries) {
      const pin = parsePin(entry);
      if (pin === undefined) unreadable++;
      else this.#put(pin);
    }
    return { unreadable };
  }

  #put(pin: Pin): void {
    this.#pins.delete(pin.nodeId);
    this.#pins.set(pin.nodeId, pin);
    if (this.#pins.size <= this.#limit) return;
    const others = [...this.#pins.values()].filter((each) => each !== pin);
    this.#pins.delete((others.find((each) => each.rotations === 0) ?? others[0]).nodeId);
  }
}

const NODE_ID = /^[0-9a-f]{8}-[0-9a-f]{4}-8[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$/;

function parsePin(entry: unknown): Pin | undefined {
  if (typeof entry !== "object" || entry === null) return undefined;
  const { node_id, public_key, rotations, seen_at_ms } = entry as Record<string, unknown>;
  const isCount = (value: unknown): value is number => Number.isSafeInteger(value) && (value as number) >= 0;
  const publicKey = fromBase64(public_key, PUBLIC_KEY_BYTES);
  if (typeof node_id !== "string" || !NODE_ID.test(node_id) || publicKey === undefined) return undefined;
  if (!isCount(rotations) || !isCount(seen_at_ms)) return undefined;
  return { nodeId: node_id, publicKey, rotations, seenAtMs: seen_at_ms };
}
