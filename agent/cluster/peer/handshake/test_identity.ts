import type { IdentityProver } from "./transcript.ts";

/** Returns a fake identity for tests of the protocol. Its proofs are plain text instead of signatures. */
export function testIdentity(nodeId: string): IdentityProver {
  const proof = (id: string, bytes: Uint8Array) => new TextEncoder().encode(`${id} signed ${bytes.toHex()}`);
  const verify: IdentityProver["verify"] = (id, given) =>
    given.proof.toHex() === proof(id, given.bytes).toHex();
  return { prove: (bytes) => proof(nodeId, bytes), verify, check: verify };
}
