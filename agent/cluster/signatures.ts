import type { IdentityProver } from "./peer/handshake/transcript.ts";
import type { RecordAuthor, VerifyRecord } from "./records/signing.ts";
import type { StateSigner, StateVerifier } from "./core/contract.ts";

/** What the cluster needs to sign and verify its messages. Implemented by `signaturesOf` in agent/trust/mod.ts. */
export interface Signatures {
  /** Signs this node's records. */
  author: RecordAuthor;
  verifyRecord: VerifyRecord;
  /** Signs this node's published state. */
  signer: StateSigner;
  /** Loads the known keys of other nodes. `requireSigned` reports whether a node's unsigned states are refused. */
  openPins(requireSigned: (nodeId: string) => boolean): Promise<PinnedKeys>;
}

/** The public keys of other nodes that this node has seen and pinned. */
export interface PinnedKeys extends AsyncDisposable {
  /** Verifies the signatures of the states that other nodes publish. */
  verifier: StateVerifier;
  /** Authenticates both sides of a handshake. */
  prover: IdentityProver;
  publicKeyOf(nodeId: string): Uint8Array | undefined;
}
