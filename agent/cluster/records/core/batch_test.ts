import assert from "node:assert/strict";
import { Batch } from "./batch.ts";
import { prefixesWhere } from "./kinds.ts";
import {
  MAX_ANCESTORS,
  MAX_COUNTER_STEP,
  MAX_HISTORY,
  MAX_HISTORY_BYTES,
  MAX_VALUE_BYTES,
  MERGE_FACTOR,
} from "./limits.ts";
import { QUOTA_NAMES, QUOTAS } from "./quotas.ts";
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
      const outcome = batch.merge(each);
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
  assert.equal(own.usage.members.size, 1);
});

Deno.test("rule 8: the number of records is limited; those of other members may exceed it", () => {
  const { table: own, merge } = table(), { size } = QUOTAS.secrets.limit;
  const model = record("secret/x", 1), tombstone = record("secret/removed", 1, { value: undefined });
  const add = (from: number, to: number) => {
    for (let i = from; i < to; i++) own.apply({ kind: "record", record: { ...model, key: `secret/${i}` } });
  };
  add(1, size);
  merge(tombstone);
  const batch = new Batch(own);
  assert.match(
    batch.refusal("secret/x", 1)!,
    /65536 records, and the limit is 65536; remove large/,
  );
  assert.equal(batch.refusal("secret/1", 1), undefined);
  add(size, MERGE_FACTOR * size - 1);
  const [last, beyond] = merge(record("secret/a", 1), record("secret/b", 1));
  assert.equal(last, "taken");
  assert.match(beyond, /the limit is 131072;/);
});

Deno.test("rule 8: the size of each quota is limited; records of other members may exceed it", () => {
  const value = new Uint8Array(MAX_VALUE_BYTES);
  const keyOf = (quota: keyof typeof QUOTAS, name: string | number) =>
    `${
      prefixesWhere((rules) => rules.quota === quota && rules.whenFull !== "written").find((each) =>
        each.endsWith("/")
      )
    }${name}`;
  for (const quota of QUOTA_NAMES) {
    const { table: own, merge } = table(),
      { bytes } = QUOTAS[quota].limit,
      count = bytes / MAX_VALUE_BYTES - 1;
    const add = (name: string) =>
      merge(...Array.from({ length: count }, (_, i) => record(keyOf(quota, name + i), 1, { value })));
    add("a");
    const batch = new Batch(own);
    const refused = QUOTA_NAMES.filter((each) =>
      batch.refusal(keyOf(each, "x"), MAX_VALUE_BYTES) !== undefined
    );
    assert.deepEqual(refused, [quota]);
    assert.equal(batch.refusal(keyOf(quota, "x"), 1), undefined);
    assert.equal(batch.refusal(keyOf(quota, "a0"), MAX_VALUE_BYTES), undefined);
    assert.deepEqual(new Set(add("b")), new Set(["taken"]));
    assert.match(add("c").pop()!, new RegExp(`the limit is ${MERGE_FACTOR * bytes >> 20}.0 MiB`));
  }
});

Deno.test("a full quota still takes a revocation, a rollout and the removal of an application", () => {
  const { table: own, merge } = table(), value = new Uint8Array(MAX_VALUE_BYTES);
  for (const kind of ["app", "member"]) {
    merge(
      record(`${kind}/x`, 1),
      ...Array.from({ length: 64 }, (_, i) => record(`${kind}/${i}`, 1, { value })),
    );
  }
  const batch = new Batch(own), keys = ["app/x", "app/new", "app-rollout/x", "member/new", "denied/x"];
  assert.deepEqual(keys.filter((key) => batch.refusal(key, 100) !== undefined), ["app/new", "member/new"]);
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

Deno.test("stored requests leave the history alone", () => {
  const { table: own, merge } = table();
  merge(record("request/a/0", 1));
  assert.deepEqual(merge(record("request/a/0", 2, { writer: "b", value: EMPTY })), ["taken"]);
  assert.deepEqual(own.history, []);
});
