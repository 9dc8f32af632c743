import assert from "node:assert/strict";
import type { IdentityClaim } from "../beacon/identity.ts";
import { memoryIdentity } from "../beacon/testing.ts";
import { entryLine, signBody } from "./entry.ts";
import { exportText, MAX_EXPORT_BYTES, parseExport, verifyExport } from "./export.ts";
import { firstBody, followingBody, TEST_SPEC, testLog } from "./testing.ts";
import { verifyLines } from "./verifier.ts";

const workload = "00000000000a";

/** Returns the verdict of an offline verification. */
function verdictOf(bytes: Uint8Array): string {
  const read = parseExport(bytes);
  if ("reason" in read) return "INVALID";
  return verifyLines(read.lines, { claim: read.claim, workload: read.workload }).result;
}

Deno.test("an exported proof log verifies across a key rotation", async () => {
  const identity = memoryIdentity();
  const first = { ...signBody(firstBody(identity.nodeId), identity), spec: TEST_SPEC };
  await identity.rotate(1);
  const second = signBody(followingBody(first), identity);
  const text = exportText({ claim: identity, workload, lines: [first, second].map(entryLine) });
  const bytes = new TextEncoder().encode(text);
  assert.equal(verdictOf(bytes), "VALID");
  for (let i = 0; i < bytes.length; i++) {
    const bit = 1 << (i % 8);
    bytes[i] ^= bit;
    assert.notEqual(verdictOf(bytes), "VALID", `byte ${i}`);
    bytes[i] ^= bit;
  }
  for (let end = 0; end < bytes.length; end += 7) {
    // A file truncated after a complete line is a valid shorter history, so the newest hash must be known
    // from elsewhere.
    if (bytes[end - 1] !== 0x0a) assert.notEqual(verdictOf(bytes.subarray(0, end)), "VALID", `cut at ${end}`);
  }
  assert.equal(verdictOf(bytes), "VALID");
});

Deno.test("an invalid export is refused with the reason", () => {
  const reason = (text: string | Uint8Array) => {
    const read = parseExport(typeof text === "string" ? new TextEncoder().encode(text) : text);
    return "reason" in read ? read.reason : "accepted";
  };
  assert.match(reason(""), /cut off/);
  assert.match(reason("x\n"), /not JSON/);
  assert.match(reason("null\n"), /not an object/);
  assert.match(
    reason(exportText({ claim: memoryIdentity(), workload, lines: [] }).replace("/1", "/9")),
    /format is not/,
  );
  assert.match(reason('{"format":"hypercore-proof/1"}\n'), /missing or unknown fields/);
  assert.match(reason(new Uint8Array([0xff, 0x0a])), /not text/);
  assert.match(reason(new Uint8Array(MAX_EXPORT_BYTES + 1)), /larger than/);
});

const WORKLOAD = "00000000000a";
const snapshot = ({ nodeId, publicKey, rotations }: IdentityClaim) => ({ nodeId, publicKey, rotations });

function file(claim: IdentityClaim, lines: string[]) {
  return new TextEncoder().encode(exportText({ claim, workload: WORKLOAD, lines }));
}

Deno.test("a key rotation newer than the node's state is accepted", async () => {
  const owner = memoryIdentity();
  const known = snapshot(owner);
  await owner.rotate(1_000);
  const lines = testLog(owner, 2);
  const verify = async (given: IdentityClaim, claim?: IdentityClaim) => {
    const { verdict } = await verifyExport(file(given, lines), {
      nodeId: owner.nodeId,
      workload: WORKLOAD,
      claim,
    });
    return verdict.result;
  };
  assert.equal(await verify(snapshot(owner), known), "VALID");
  assert.equal(await verify(snapshot(owner)), "VALID");
  assert.equal(await verify(known, known), "INVALID");
  const stranger = memoryIdentity();
  assert.equal(await verify({ ...snapshot(stranger), nodeId: owner.nodeId }, known), "INVALID");
  await stranger.rotate(2_000);
  assert.equal(await verify({ ...snapshot(stranger), nodeId: owner.nodeId }, known), "INVALID");
  assert.equal(await verify(snapshot(stranger)), "INVALID");
});
