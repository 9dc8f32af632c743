import assert from "node:assert/strict";
import type { SignedRecord } from "./core/record.ts";
import { readRecordMessage, recordMessage } from "./record_sync.ts";
import { derivedKeys, reseal, seal, unseal } from "./sealing.ts";

const [old, fresh] = [1, 2].map((byte) => new Uint8Array(32).fill(byte));
const value = new TextEncoder().encode("password");
const EMPTY = new Uint8Array();

function sealed(keys = derivedKeys(() => [old])): SignedRecord {
  const key = "secret/a";
  const version = { counter: 3, writer: "n1" };
  const rest = {
    atMs: 0,
    isSealed: true,
    ancestors: "",
    revokedWriter: "",
    publicKey: EMPTY,
    rotations: [],
    signature: EMPTY,
  };
  return { key, version, ...rest, ...seal(value, { key, version, keys }) };
}

Deno.test("a sealed value opens only with its key, for its record and version", () => {
  const keys = derivedKeys(() => [old]);
  const record = sealed();
  assert.deepEqual(unseal(record, keys), value);
  assert.notDeepEqual(sealed().contentHash, record.contentHash);
  assert.throws(
    () => unseal(record, derivedKeys(() => [fresh])),
    /this node does not have the key that decrypts it$/,
  );
  for (
    const changed of [
      { key: "secret/b" },
      { version: { counter: 4, writer: "n1" } },
      { version: { counter: 3, writer: "n2" } },
      { value: record.value!.with(20, record.value![20] ^ 1) },
      { value: record.value!.subarray(0, 30) },
      { contentHash: sealed().contentHash },
    ]
  ) {
    assert.throws(
      () => unseal({ ...record, ...changed }, keys),
      /^RuntimeError: Cannot decrypt record "secret\/[ab]": /,
    );
  }
});

Deno.test("a rotation seals a record again without changing what its writer signed", () => {
  const record = sealed();
  const both = derivedKeys(() => [fresh, old]);
  const next = reseal(record, both);
  assert.notEqual(next.sealedWith, record.sealedWith);
  assert.deepEqual(next.contentHash, record.contentHash);
  assert.deepEqual(unseal(next, derivedKeys(() => [fresh])), value);
  assert.equal(reseal(next, both), next);
  assert.equal(reseal(record, derivedKeys(() => [fresh])), record);
});

Deno.test("a record in gossip is readable only with a key of the members", () => {
  const record = { ...sealed(), isSealed: false, sealedWith: "", value, signature: new Uint8Array(64) };
  const keys = derivedKeys(() => [old]);
  const message = recordMessage(record, keys);
  assert.deepEqual(readRecordMessage(message, keys)?.value, value);
  assert.equal(message.toHex().includes(value.toHex()), false);
  assert.equal(readRecordMessage(message, derivedKeys(() => [fresh])), undefined);
  assert.throws(() => readRecordMessage(message.with(40, message[40] ^ 1), keys));
});
