import assert from "node:assert/strict";
import { canonicalBytes } from "../../runtime/lib/json.ts";
import { memoryHandshakeIdentity, memoryIdentity } from "./testing.ts";

Deno.test("a proof of identity with fields of other types is refused", () => {
  const identity = memoryIdentity();
  const [own, peer] = [memoryHandshakeIdentity(), memoryHandshakeIdentity(identity)];
  const bytes = new Uint8Array(8);
  assert(own.verify(identity.nodeId, { bytes, proof: peer.prove(bytes) }));
  // Cannot be converted to a string.
  const field = { toString: 1, valueOf: 1 };
  const proof = canonicalBytes({ public_key: field, rotations: [], signature: field });
  assert.equal(own.verify(identity.nodeId, { bytes, proof }), false);
});
