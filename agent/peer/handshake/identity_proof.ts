/** Proves this node's identity in the handshake, and verifies the identities of peers. */
export interface IdentityProver {
  /** Returns a proof of this node's identity: its signature over `bytes`, its public key and its key rotations. */
  prove(bytes: Uint8Array): Uint8Array;
  /** Reports whether the node `nodeId` created `proof` for `bytes`. If so, stores the node's key. Never throws. */
  verify(nodeId: string, options: { bytes: Uint8Array; proof: Uint8Array }): boolean;
  /** Like `verify`, but stores nothing, because the peer can be a stranger. */
  check(nodeId: string, options: { bytes: Uint8Array; proof: Uint8Array }): boolean;
}
