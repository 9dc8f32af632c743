import assert from "node:assert/strict";
import { Batch } from "./batch.ts";
import {
  MAX_ANCESTORS,
  MAX_COUNTER_STEP,
  MAX_HISTORY,
  MAX_HISTORY_BYTES,
  MAX_RECORDS,
  MAX_TOTAL_BYTES,
  MAX_VALUE_BYTES,
  MERGE_FACTOR,
} from "./limits.ts";
import { descend, isConcurrent, type SignedRecord } from "./record.ts";
import { RecordTable } from "./table.ts";

const EMPTY = new Uint8Array();

function record(key: string, counter: number, fields: Partial<SignedRecord> & { writer?: string } = {}) {
  const { writer = "a", ...rest } = fields;
  const signature = new Uint8Array(64).fill(counter % 251 + 1);
  const version = { counter, writer };
  const value = Uint8Array.of(counter % 256);
  const made = { key, version, atMs: 0, value, isSealed: false, sealedWith: "", contentHash: EMPTY };
  return {
    ...made,
    ancestors: "",
    revokedWriter: "",
    publicKey: EMPTY,
    rotations: [],
    signature,
    ...rest,
  } satisfies SignedRecord;
}

function table(): { table: RecordTable; merge: (...records: SignedRecord[]) => string[] } {
  const table = new RecordTable();
  const merge = (...records: SignedRecord[]) => {
    const batch = new Batch(table);
    const outcomes = records.map((each) => {
      const outcome = batch.merge(each, 0);
      return outcome.kind === "refused" ? outcome.reason : outcome.kind;
    });
    for (const entry of batch.entries) table.apply(entry);
    return outcomes;
  };
  return { table, merge };
}

Deno.test("the highest counter wins, then the highest writer; a concurrent loser stays in the history", () => {
  const { table: own, merge } = table();
  const first = record("app/x", 1);
  const successor = record("app/x", 2, { ancestors: descend(first) });
  assert.deepEqual(merge(first, successor, first), ["taken", "taken", "known"]);
  assert.deepEqual(own.history, []);
  const rival = record("app/x", 2, { writer: "b", ancestors: descend(first), value: EMPTY });
  assert.deepEqual(merge(rival, successor), ["taken", "known"]);
  assert.deepEqual(own.history.map(({ record }) => record), [successor]);
  assert.equal(own.get("app/x"), rival);
});

Deno.test("a record names its earlier writers, so that missed revisions are no conflict", () => {
  const first = record("app/x", 1);
  let latest = first;
  for (let counter = 2; counter < 20; counter++) {
    latest = record("app/x", counter, { writer: counter % 2 === 0 ? "b" : "a", ancestors: descend(latest) });
  }
  assert.equal(latest.ancestors, "18@b 17@a");
  assert.equal(isConcurrent(latest, first), false);
  assert.equal(isConcurrent(latest, record("app/x", 18, { writer: "a" })), true);
  for (let writer = 0; writer < 20; writer++) {
    latest = record("app/x", 20 + writer, { writer: `w${writer}`, ancestors: descend(latest) });
  }
  assert.equal(latest.ancestors.split(" ").length, MAX_ANCESTORS);
});

Deno.test("an exclusion cannot be removed, and fits while other records are refused", () => {
  const { table: own, merge } = table();
  merge(record("denied/x", 1));
  assert.deepEqual(merge(record("denied/x", 2, { value: undefined })), ["a revocation cannot be removed"]);
  assert.deepEqual(merge(record("app/x", 2), record("app/x", 3, { value: undefined })), ["taken", "taken"]);
  assert.equal(own.expire(40 * 24 * 3_600_000), 1);
  assert.equal(own.usage.general.size, 1);
});

Deno.test("rule 8: the number of records is limited; those of other members may exceed it", () => {
  const { table: own, merge } = table();
  merge(...Array.from({ length: MAX_RECORDS }, (_, i) => record(`app/${i}`, 1)));
  const batch = new Batch(own);
  assert.match(batch.refusal("app/x", 1)!, /^there are 16384 records, the limit is 16384$/);
  assert.equal(batch.refusal("app/1", 1), undefined);
  assert.equal(batch.refusal("denied/x", 1), undefined);
  const more = Array.from({ length: (MERGE_FACTOR - 1) * MAX_RECORDS + 1 }, (_, i) => record(`more/${i}`, 1));
  const outcomes = merge(...more);
  assert.match(outcomes.pop()!, /the limit is 32768$/);
  assert.ok(outcomes.every((outcome) => outcome === "taken"));
});

Deno.test("rule 8: the size of all records is limited; those of other members may exceed it", () => {
  const { table: own, merge } = table();
  const value = new Uint8Array(MAX_VALUE_BYTES);
  const count = MAX_TOTAL_BYTES / MAX_VALUE_BYTES - 1;
  merge(...Array.from({ length: count }, (_, i) => record(`app/${i}`, 1, { value })));
  const batch = new Batch(own);
  assert.equal(batch.refusal("app/x", 1), undefined);
  assert.match(batch.refusal("app/x", MAX_VALUE_BYTES)!, /the limit is 33554432$/);
  assert.equal(batch.refusal("app/0", MAX_VALUE_BYTES), undefined);
  const outcomes = merge(...Array.from({ length: 2 * count }, (_, i) => record(`more/${i}`, 1, { value })));
  assert.match(outcomes.pop()!, /the limit is 67108864$/);
  assert.equal(outcomes[0], "taken");
});

Deno.test("rule 8: the history is limited in revisions and bytes; the oldest are evicted", () => {
  const { table: own, merge } = table();
  for (let i = 1; i <= MAX_HISTORY + 2; i++) merge(record("app/x", i));
  assert.equal(own.history.length, MAX_HISTORY);
  assert.equal(own.history[0].record.version.counter, 2);
  for (let i = 1; i <= MAX_HISTORY_BYTES / MAX_VALUE_BYTES + 1; i++) {
    merge(record("app/x", 1_000 + i, { value: new Uint8Array(MAX_VALUE_BYTES).fill(i) }));
  }
  assert.equal(own.history.length, MAX_HISTORY_BYTES / MAX_VALUE_BYTES - 1);
});

Deno.test("rule 8: a record with an implausible counter is refused", () => {
  const { merge } = table();
  assert.deepEqual(merge(record("app/x", MAX_COUNTER_STEP + 1)), ["its counter 4294967297 is implausible"]);
  assert.deepEqual(merge(record("app/x", MAX_COUNTER_STEP)), ["taken"]);
});

Deno.test("rule 8: stored requests have their own limits, and leave the history alone", () => {
  const large = { value: new Uint8Array(MAX_VALUE_BYTES) };
  for (const [count, fields] of [[MAX_RECORDS, {}], [MAX_TOTAL_BYTES / MAX_VALUE_BYTES, large]] as const) {
    const { table: own, merge } = table();
    merge(...Array.from({ length: count }, (_, i) => record(`request/a/${i}`, i + 1, fields)));
    const batch = new Batch(own);
    assert.match(batch.refusal("request/a/new", 100)!, /stored requests.* the limit is/);
    assert.equal(batch.refusal("secret/db", MAX_VALUE_BYTES), undefined);
    assert.deepEqual(merge(record("request/a/0", 2, { writer: "b", value: EMPTY })), ["taken"]);
    assert.deepEqual([own.history, own.withPrefix("").length, own.withPrefix("secret/")], [[], count, []]);
  }
});
