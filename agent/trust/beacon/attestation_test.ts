import assert from "node:assert/strict";
import {
  attest,
  ATTESTATION_TYPES,
  attributesOf,
  type Challenge,
  decodeChallenge,
  encodeChallenge,
  MAX_ATTESTATION_BYTES,
  NONCE_BYTES,
  verifyAttestation,
} from "./attestation.ts";
import type { NodeIdentity } from "./identity.ts";
import { memoryIdentity } from "./testing.ts";

const attributes = { incarnation: "7", root: "ab".repeat(32), version: "3" };

function challengeFor(identity: NodeIdentity, init: Partial<Challenge> = {}): Challenge {
  const nonce = crypto.getRandomValues(new Uint8Array(NONCE_BYTES));
  return { nodeId: identity.nodeId, type: "STATE_HASH", nonce, ...init };
}

const claimOf = ({ nodeId, publicKey, rotations }: NodeIdentity) => ({ nodeId, publicKey, rotations });

/** Returns the reason for a refusal, or "" if the answer is accepted. */
function judge(answer: Uint8Array, challenge: Challenge, identity: NodeIdentity): string {
  const result = verifyAttestation(answer, { challenge, claim: claimOf(identity) });
  return "reason" in result ? result.reason : "";
}

Deno.test("each type of attestation passes verification", () => {
  const identity = memoryIdentity();
  for (const type of ATTESTATION_TYPES) {
    const asked = challengeFor(identity, { type, ...(type === "WORKLOAD" && { workload: "0123456789ab" }) });
    const challenge = decodeChallenge({
      nodeId: asked.nodeId,
      attestationType: type,
      attestationData: encodeChallenge(asked),
    });
    assert.deepEqual(challenge, asked);
    const answer = attest(asked, { identity, attributes, nowMs: 5 });
    const result = verifyAttestation(answer, { challenge: asked, claim: claimOf(identity) });
    assert.ok(!("reason" in result), JSON.stringify(result));
    const { workload: _workload, ...rest } = attributesOf(result);
    assert.deepEqual(rest, attributes);
    assert.equal(result.statement.at_ms, 5);
  }
});

Deno.test("a replayed attestation is refused by its nonce", () => {
  const identity = memoryIdentity();
  const first = challengeFor(identity);
  const answer = attest(first, { identity, attributes, nowMs: 1 });
  assert.equal(judge(answer, first, identity), "");
  assert.equal(judge(answer, challengeFor(identity), identity), "it does not answer this challenge");
  const other = challengeFor(identity, { nonce: first.nonce, type: "NODE_IDENTITY" });
  assert.equal(judge(answer, other, identity), "it attests something else");
  const workload = challengeFor(identity, { nonce: first.nonce, workload: "x" });
  assert.equal(judge(answer, workload, identity), "it belongs to another workload");
});

Deno.test("an attestation signed with another key is refused", async () => {
  const identity = memoryIdentity();
  const challenge = challengeFor(identity);
  assert.equal(judge(attest(challenge, { identity, attributes, nowMs: 1 }), challenge, identity), "");
  const forger = memoryIdentity();
  const byItself = attest(challenge, { identity: forger, attributes, nowMs: 1 });
  assert.match(judge(byItself, challenge, identity), /its key differs from the one/);
  const inItsName = { ...claimOf(identity), sign: forger.sign } as NodeIdentity;
  assert.equal(
    judge(attest(challenge, { identity: inItsName, attributes, nowMs: 1 }), challenge, identity),
    "its signature is invalid",
  );
  const otherContext = {
    ...claimOf(identity),
    sign: (_context: unknown, bytes: Uint8Array) => identity.sign("hypercore/state/1", bytes),
  } as NodeIdentity;
  assert.equal(
    judge(attest(challenge, { identity: otherContext, attributes, nowMs: 1 }), challenge, identity),
    "its signature is invalid",
  );
  const lying = { ...claimOf(forger), nodeId: identity.nodeId };
  const answered = verifyAttestation(byItself, { challenge: challengeFor(forger), claim: lying });
  assert.deepEqual(answered, { reason: "the key on record belongs to another node" });

  const before = claimOf(identity);
  await identity.rotate(2);
  const rekeyed = attest(challenge, { identity, attributes, nowMs: 3 });
  assert.ok("reason" in verifyAttestation(rekeyed, { challenge, claim: before }));
  assert.equal(judge(rekeyed, challenge, identity), "");
});

Deno.test("an attestation with any flipped bit is refused", () => {
  const identity = memoryIdentity();
  const challenge = challengeFor(identity);
  const genuine = attest(challenge, { identity, attributes, nowMs: 1 });
  assert.equal(judge(genuine, challenge, identity), "");
  for (let bit = 0; bit < genuine.length * 8; bit++) {
    const changed = genuine.slice();
    changed[bit >> 3] ^= 1 << (bit & 7);
    assert.notEqual(judge(changed, challenge, identity), "", `bit ${bit}`);
  }
  for (let length = 0; length < genuine.length; length += 7) {
    assert.notEqual(judge(genuine.subarray(0, length), challenge, identity), "");
  }
  assert.match(judge(new Uint8Array(MAX_ATTESTATION_BYTES + 1), challenge, identity), /longer than/);
});

Deno.test("an invalid challenge is refused", () => {
  const identity = memoryIdentity();
  const challenge = challengeFor(identity);
  const ask = (attestationType: string, data: unknown) =>
    decodeChallenge({
      nodeId: challenge.nodeId,
      attestationType,
      attestationData: new TextEncoder().encode(typeof data === "string" ? data : JSON.stringify(data)),
    });
  const nonce = challenge.nonce.toBase64();
  assert.ok(!("reason" in ask("NODE_IDENTITY", { nonce })));
  for (
    const [type, data, reason] of [
      ["EVERYTHING", { nonce }, /unknown attestation type "EVERYTHING"/],
      ["NODE_IDENTITY", { nonce: "AAAA" }, /nonce is not 32 bytes/],
      ["NODE_IDENTITY", {}, /nonce/],
      ["NODE_IDENTITY", [], /not an object/],
      ["NODE_IDENTITY", "{", /not JSON/],
      ["NODE_IDENTITY", ` {"nonce":"${nonce}"}`, /canonical/],
      ["NODE_IDENTITY", { nonce, workload: "x" }, /wrong or missing/],
      ["WORKLOAD", { nonce }, /wrong or missing/],
      ["STATE_HASH", { nonce, z: 1 }, /wrong or missing/],
    ] as const
  ) {
    const result = ask(type, data);
    assert.ok("reason" in result, type);
    assert.match(result.reason, reason);
  }
});
