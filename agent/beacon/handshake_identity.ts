import { canonicalBytes, type CanonicalValue, parseCanonical } from "../../runtime/lib/json.ts";
import type { IdentityProver } from "../peer/handshake/identity_proof.ts";
import {
  type IdentityClaim,
  type NodeIdentity,
  PUBLIC_KEY_BYTES,
  SIGNATURE_BYTES,
  verify,
} from "./identity.ts";
import type { PinnedPeers } from "./identity_pins.ts";
import { fromBase64, parseRotations } from "./identity_rotation.ts";

/** Options of {@linkcode HandshakeIdentity}. */
export interface HandshakeIdentityOptions {
  identity: NodeIdentity;
  pins: PinnedPeers;
  nowMs: () => number;
  /** Called after each change of the pinned keys, to save them. */
  onPinned: () => void;
}

/**
 * Authenticates this node to its peers in handshakes, and authenticates the peers by their pinned keys (see
 * {@linkcode PinnedPeers}). A proof of identity is canonical JSON: the node's public key, its key rotations, and a signature in the
 * context `hypercore/handshake/2`.
 */
export class HandshakeIdentity implements IdentityProver {
  readonly #options: HandshakeIdentityOptions;

  constructor(options: HandshakeIdentityOptions) {
    this.#options = options;
  }

  prove(bytes: Uint8Array): Uint8Array {
    const { identity } = this.#options;
    return canonicalBytes({
      public_key: identity.publicKey.toBase64(),
      rotations: identity.rotations.map((record) => ({ ...record })),
      signature: identity.sign("hypercore/handshake/2", bytes).toBase64(),
    });
  }

  verify(nodeId: string, signed: { bytes: Uint8Array; proof: Uint8Array }): boolean {
    const { pins, nowMs, onPinned } = this.#options;
    const claim = claimOf(nodeId, signed);
    const verdict = claim && pins.accept(claim, nowMs());
    if (verdict?.accepted && verdict.change !== "none") onPinned();
    return verdict?.accepted === true;
  }

  check(nodeId: string, signed: { bytes: Uint8Array; proof: Uint8Array }): boolean {
    const claim = claimOf(nodeId, signed);
    return claim !== undefined && this.#options.pins.check(claim).accepted;
  }
}

/** Returns the identity that a proof claims; undefined if the proof is malformed or its signature is invalid. */
function claimOf(
  nodeId: string,
  { bytes, proof }: { bytes: Uint8Array; proof: Uint8Array },
): IdentityClaim | undefined {
  const read = parseCanonical(new TextDecoder().decode(proof));
  if ("reason" in read || !isObject(read.value)) return undefined;
  const { public_key, rotations, signature } = read.value;
  const publicKey = fromBase64(public_key, PUBLIC_KEY_BYTES);
  const signed = fromBase64(signature, SIGNATURE_BYTES);
  const parsed = parseRotations(rotations);
  if (publicKey === undefined || signed === undefined || "reason" in parsed) return undefined;
  if (!verify(publicKey, "hypercore/handshake/2", bytes, signed)) return undefined;
  return { nodeId, publicKey, rotations: parsed.rotations };
}

function isObject(value: CanonicalValue): value is { readonly [key: string]: CanonicalValue } {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}
