import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { RecordSchema } from "../../../proto/gen/hypercore/v1/record_pb.ts";
import type { RecordStore } from "../records/records.ts";
import { memoryStore } from "../records/testing.ts";
import { toWire } from "../records/wire.ts";
import type { RecordKey } from "../records/core/kinds.ts";
import { formerWriters } from "./enrollers.ts";

async function put(store: RecordStore, key: string) {
  await store.put(key as RecordKey, Uint8Array.of(1));
  return create(RecordSchema, toWire(store.table.get(key)!));
}

Deno.test("a writer that only a revoked node vouched for loses its records with that node", async () => {
  const records = await memoryStore({ isEnforced: () => true });
  const stores = await Promise.all([1, 2, 3].map(() => memoryStore()));
  const written = await Promise.all(stores.map((store, i) => put(store, `api-token/${i}`)));
  const [revoked, smuggled, honest] = written.map(({ writer }) => writer);
  for (const id of [revoked, honest]) await put(records, `member/${id}`);
  await records.merge([await put(stores[0], `member/${smuggled}`), ...written]);
  assert.equal(records.list("api-token/").length, 3);

  await put(records, `denied/${revoked}`);
  await records.dropOf(revoked, (key) => key.startsWith("member/"));
  assert.deepEqual(records.list("api-token/").map(({ version }) => version.writer), [honest]);
  const former = (isFrom: boolean) =>
    formerWriters([revoked], { records, enrollers: { isFrom: () => isFrom } });
  assert.deepEqual([former(true), former(false)], [[revoked, smuggled], [revoked]]);
});
