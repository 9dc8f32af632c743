import assert from "node:assert/strict";
import { fake } from "../../../../tests/support/fake.ts";
import { RangeTombstone } from "./range_tombstone.ts";
import { MAX_ANCESTORS } from "./limits.ts";
import type { SignedRecord } from "./record.ts";

const revision = (key: string, counter: number, writer = "a") => ({ key, version: { counter, writer } });

function rangeTombstoneOf(ancestors: string): RangeTombstone {
  const tombstone = fake<SignedRecord>({ ...revision("app/x", 20), ancestors });
  return RangeTombstone.of([tombstone], { others: [], former: [] });
}

Deno.test("a range tombstone also covers the writers that a full version vector omits", () => {
  const full = Array.from({ length: MAX_ANCESTORS }, (_, i) => `${19 - i}@w${i}`).join(" ");
  const first = revision("app/x", 1, "first");
  assert.deepEqual([full, "19@w0"].map((each) => rangeTombstoneOf(each).covers(first)), [true, false]);
});

Deno.test("a range tombstone cannot cover members, revocations or future records", () => {
  const value = rangeTombstoneOf("").encode();
  const read = (kind: string, counter: number) =>
    RangeTombstone.in(fake<SignedRecord>({ ...revision(`eviction/${kind}/a`, counter), value }));
  assert.ok(read("app", 21)!.covers(revision("app/x", 1)));
  assert.throws(() => read("app", 20), /newer than itself/);
  for (const kind of ["member", "denied", "eviction"]) {
    assert.throws(() => read(kind, 21), /must never be deleted/);
  }
});
