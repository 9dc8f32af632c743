import type { NodeStateResponse } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { SignatureStatus, StateClaim, StateSigner, StateVerifier } from "../../cluster/core/contract.ts";
import type { RecordAuthor, VerifyRecord } from "../../cluster/records/signing.ts";
import {
  fromBase64,
  type IdentityClaim,
  type NodeIdentity,
  parseRotations,
  rotationText,
  SIGNATURE_BYTES,
  verify,
  verifyClaim,
} from "./identity.ts";
import type { PinnedPeers } from "./identity_pins.ts";

/**
 * Signs the published state of this node. The signatures include the label `hypercore/state/1`, so that they
 * are valid only for this purpose.
 */
export class IdentitySigner implements StateSigner {
  readonly #identity: NodeIdentity;

  constructor(identity: NodeIdentity) {
    this.#identity = identity;
  }

  get publicKey(): Uint8Array<ArrayBuffer> {
    return this.#identity.publicKey as Uint8Array<ArrayBuffer>;
  }

  get rotations(): string[] {
    return this.#identity.rotations.map(rotationText);
  }

  sign(bytes: Uint8Array): string {
    return this.#identity.sign("hypercore/state/1", bytes).toBase64();
  }
}

export interface PinningOptions {
  pins: PinnedPeers;
  /** Reports whether unsigned states of a node are refused. */
  requireSigned: (nodeId: string) => boolean;
  nowMs: () => number;
  /**
   * Called to save the pinned keys (the signing key that this node trusts for each peer) after each change.
   */
  onPinned: () => void;
}

/**
 * Verifies the signature of a node's state. The signing key must be the node's pinned key, or a key to which
 * the node has rotated since. If no key is pinned yet, the node id must be derived from the signing key or
 * from the first key of the rotation history. Once a key is pinned, the node's unsigned states are rejected.
 */
export class PinningVerifier implements StateVerifier {
  readonly #options: PinningOptions;

  constructor(options: PinningOptions) {
    this.#options = options;
  }

  verify({ nodeId, bytes, header, signature, publicKey }: StateClaim): SignatureStatus {
    const { pins, requireSigned, nowMs, onPinned } = this.#options;
    if (signature === "") {
      if (pins.get(nodeId) !== undefined) {
        return { refused: "it is not signed, and the node has signed before" };
      }
      return requireSigned(nodeId) ? { refused: "it is not signed" } : "unsigned";
    }
    const signatureBytes = fromBase64(signature, SIGNATURE_BYTES);
    if (signatureBytes === undefined || !verify(publicKey, "hypercore/state/1", bytes, signatureBytes)) {
      return { refused: "its signature is invalid" };
    }
    const parsed = parseRecords(header.rotations);
    if ("reason" in parsed) return { refused: parsed.reason };
    const claim = { nodeId, publicKey, rotations: parsed.rotations };
    const verdict = pins.accept(claim, nowMs());
    if (!verdict.accepted) return { refused: verdict.reason };
    if (verdict.change !== "none") onPinned();
    return "verified";
  }
}

/** Returns a signer for the records of a node. It always uses the current key of `identity`. */
export function recordAuthor(identity: NodeIdentity): RecordAuthor {
  return {
    nodeId: identity.nodeId,
    get publicKey() {
      return identity.publicKey;
    },
    get rotations() {
      return identity.rotations.map(rotationText);
    },
    sign: (bytes) => identity.sign("hypercore/record/1", bytes),
  };
}

/**
 * Verifies a record's signature and the identity of the writer. The writer's node id must be derived from the
 * signing key, or from the first key of the writer's rotation history.
 */
export const verifyRecord: VerifyRecord = ({ version, signature, ...claimed }, bytes) => {
  const claim = stateClaim(
    version.writer,
    { ...claimed, rotations: [...claimed.rotations] } as Parameters<typeof stateClaim>[1],
  );
  if (claim === undefined) return "its writer's identity cannot be read";
  const verdict = verifyClaim(claim);
  if ("reason" in verdict) return `the identity of its writer is invalid: ${verdict.reason}`;
  return verify(claim.publicKey, "hypercore/record/1", bytes, signature)
    ? undefined
    : "its signature is invalid";
};

/**
 * Returns the identity claimed in a node's state; undefined if the public key is missing or the key rotations are malformed. Trust
 * the claim only if the state's signature was verified against the pinned keys.
 */
export function stateClaim(
  nodeId: string,
  { publicKey, rotations }: Pick<NodeStateResponse, "publicKey" | "rotations">,
): IdentityClaim | undefined {
  if (publicKey.length === 0) return undefined;
  const parsed = parseRecords(rotations);
  return "reason" in parsed ? undefined : { nodeId, publicKey, rotations: parsed.rotations };
}

function parseRecords(texts: readonly string[]): ReturnType<typeof parseRotations> {
  try {
    return parseRotations(texts.map((text) => JSON.parse(text)));
  } catch {
    return { reason: "a rotation cannot be read" };
  }
}
