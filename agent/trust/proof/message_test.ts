import assert from "node:assert/strict";
import { create, equals, fromBinary, toBinary } from "@bufbuild/protobuf";
import {
  WorkloadProofSchema,
  WorkloadStateSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { memoryIdentity } from "../beacon/testing.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { signBody } from "./entry.ts";
import { bodyOfMessage, proofMessage, sampleProof, verifyMessage } from "./message.ts";
import { firstBody, followingBody } from "./testing.ts";

const identity = memoryIdentity();
const other = memoryIdentity();
const workload = "00000000000a";
const first = signBody(firstBody(identity.nodeId), identity);
const second = signBody(followingBody(first, { kind: "exit", exit_code: 137 }), identity);
const options = { claim: identity, workload };

Deno.test("a proof in a node's state contains its whole body", () => {
  for (const entry of [first, second]) {
    const message = proofMessage(entry);
    assert.deepEqual(bodyOfMessage(message), { body: entry.body });
    assert.deepEqual(verifyMessage(message, { ...options, known: first.body }), { body: entry.body });
  }
});

Deno.test("a modified proof in a node's state is refused", () => {
  const genuine = proofMessage(second);
  const refused = (change: Partial<typeof genuine>, what: string) =>
    assert("reason" in verifyMessage(create(WorkloadProofSchema, { ...genuine, ...change }), options), what);
  refused({ proofHash: first.hash }, "hash");
  refused({ proofTimestamp: genuine.proofTimestamp + 1n }, "timestamp");
  refused({ proofTimestamp: -1n }, "timestamp");
  refused({ hypervisorType: "kata" }, "hypervisor");
  refused({ proofSignature: new Uint8Array() }, "signature");
  refused({ proofSignature: proofMessage(first).proofSignature }, "signature");
  refused({ metrics: { ...genuine.metrics, at_ms: "5" } }, "twice");
  for (const [field, value] of Object.entries(genuine.metrics)) {
    refused({ metrics: { ...genuine.metrics, [field]: `${value}0` } }, field);
    refused({ metrics: { ...genuine.metrics, [field]: ` ${value}` } }, field);
    const { [field]: _, ...rest } = genuine.metrics;
    refused({ metrics: rest }, `without ${field}`);
  }
  refused(
    { metrics: Object.fromEntries(Array.from({ length: 99 }, (_, i) => [String(i), "1"])) },
    "too many",
  );
  const bytes = toBinary(WorkloadProofSchema, genuine);
  for (let bit = 0; bit < bytes.length * 8; bit++) {
    bytes[bit >> 3] ^= 1 << (bit & 7);
    let proof;
    try {
      proof = fromBinary(WorkloadProofSchema, bytes);
    } catch {
      proof = undefined; // not decodable
    }
    if (proof !== undefined) {
      const verdict = verifyMessage(proof, options);
      // Some changes decode to an equal proof or only add an unknown field; these are not forgeries.
      assert("reason" in verdict || equals(WorkloadProofSchema, proof, genuine), `bit ${bit}`);
    }
    bytes[bit >> 3] ^= 1 << (bit & 7);
  }
});

Deno.test("a proof of another node or workload, or a contradicting one, is refused", () => {
  const message = proofMessage(second);
  const reason = (extra: Partial<Parameters<typeof verifyMessage>[1]>) => {
    const verdict = verifyMessage(message, { ...options, ...extra });
    return "reason" in verdict ? verdict.reason : "accepted";
  };
  assert.equal(reason({}), "accepted");
  assert.match(reason({ claim: other }), /belongs to another node/);
  assert.match(
    reason({ claim: { ...other, nodeId: identity.nodeId, publicKey: other.publicKey } }),
    /identity is invalid/,
  );
  assert.match(reason({ workload: "00000000000b" }), /belongs to another workload/);
  assert.match(
    reason({ known: { ...first.body, image_digest: "sha256:2" } }),
    /image_digest has changed since/,
  );
  assert.equal(reason({ known: { ...second.body, seq: 9, cpu_us: 1e12 } }), "accepted");
  const impossible = proofMessage(signBody(firstBody(identity.nodeId, { cpu_us: 9e9 }), identity));
  assert.match("reason" in verifyMessage(impossible, options) ? "refused" : "accepted", /refused/);
});

Deno.test("a proof signed before a key rotation verifies", async () => {
  const node = memoryIdentity();
  const message = proofMessage(signBody(firstBody(node.nodeId), node));
  await node.rotate(1);
  await node.rotate(2);
  assert("body" in verifyMessage(message, { claim: node, workload }));
  assert(
    "body" in verifyMessage(proofMessage(signBody(firstBody(node.nodeId), node)), { claim: node, workload }),
  );
});

const genuine = proofMessage(signBody(firstBody(identity.nodeId), identity));

function sample(proof: typeof genuine | undefined, init: Partial<ListedInstance> = {}, claim = true) {
  const workload = create(WorkloadStateSchema, { id: "00000000000a", proof });
  const copy = { nodeId: identity.nodeId, nodeName: "n2", isSelf: false, isLive: true, workload, ...init };
  return sampleProof({
    list: () => [copy],
    claimOf: () => claim ? identity : undefined,
    random: () => 0,
  });
}

Deno.test("a sampled proof affects its node's reputation", () => {
  assert.deepEqual(sample(genuine), { nodeId: identity.nodeId, reputationEvent: "proof-valid" });
  const metrics = { ...genuine.metrics, cpu_us: `${genuine.metrics.cpu_us}0` };
  const changed = create(WorkloadProofSchema, { ...genuine, metrics });
  assert.deepEqual(sample(changed), { nodeId: identity.nodeId, reputationEvent: "proof-invalid" });
});

Deno.test("own proofs and those of unknown nodes are not sampled", () => {
  assert.equal(sample(genuine, { isSelf: true }), undefined);
  assert.equal(sample(genuine, { isLive: false }), undefined);
  assert.equal(sample(genuine, {}, false), undefined);
  assert.equal(sample(undefined), undefined);
});
