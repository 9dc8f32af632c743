import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import type { StoredRecord } from "../records/core/record.ts";
import { isOutdated, stampOf } from "./secret_stamps.ts";

const secret = (byte: number, atMs = 0) => fake<StoredRecord>({ contentHash: Uint8Array.of(byte), atMs });

Deno.test("only a running process with another value is outdated, whatever the clocks say", () => {
  const state = {
    status: "running" as const,
    secretsStamp: stampOf([secret(1), secret(2), secret(1)]),
    startedAtMs: 5n,
  };
  assert.equal(isOutdated(state, [secret(2, 9), secret(1, 9)]), false);
  assert.equal(isOutdated(state, [secret(1), secret(3)]), true);
  assert.equal(isOutdated({ ...state, status: "sleeping" }, [secret(3)]), false);
});

Deno.test("a process without a stamp is outdated if it is older than a secret", () => {
  const state = { status: "running" as const, secretsStamp: "", startedAtMs: 5n };
  assert.deepEqual([4, 6].map((atMs) => isOutdated(state, [secret(1, atMs)])), [false, true]);
});
