import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { RecordSchema } from "../../../proto/gen/hypercore/v1/record_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import type { RecordKey } from "./core/kinds.ts";
import type { SignedRecord } from "./core/record.ts";
import { derivedKeys } from "./sealing.ts";
import { takeOver } from "./take_over.ts";
import { memoryStore } from "./testing.ts";
import { toWire } from "./wire.ts";

const bytes = (text: string) => new TextEncoder().encode(text);
const wire = (record: unknown) => create(RecordSchema, toWire(record as SignedRecord));

Deno.test("records of a revoked member are refused, unless another member took them over", async () => {
  const [one, revoked] = [await memoryStore(), await memoryStore()];
  const put = async (key: string, isSecret = false) =>
    wire(await revoked.put(key as RecordKey, bytes(key), { isSecret }));
  await one.merge([await put("app/early"), await put("secret/early", true)]);
  const { writer } = revoked.get("secret/early")!.version;
  await takeOver(one, { isAffected: ({ version }) => version.writer === writer, log: silentLog });
  await one.put(`denied/${writer}`, new Uint8Array());
  assert.deepEqual(await one.merge([await put("member/late"), await put("app/early")]), {
    taken: 0,
    refused: 2,
  });
  assert.deepEqual(one.list("").map(({ key }) => key), ["app/early", `denied/${writer}`, "secret/early"]);
  assert.deepEqual(one.open(one.get("secret/early")!), bytes("secret/early"));

  // A member that was away with the revoked one.
  const away = await memoryStore();
  await away.merge([await put("member/late"), await put("app/late")]);
  await away.merge([wire(one.get(`denied/${writer}`))]);
  await away.dropOf(writer, (key) => key.startsWith("member/"));
  assert.deepEqual(away.list("").map(({ key }) => key), ["app/late", `denied/${writer}`]);
  await away.dropOf(writer);
  assert.equal(away.get("app/late"), undefined);
});

Deno.test("a record that no member can read does not prevent the revocation of its writer", async () => {
  const secrets = [new Uint8Array(32).fill(1)];
  const [one, revoked] = [await memoryStore(), await memoryStore({ keys: derivedKeys(() => secrets) })];
  await one.merge([
    wire(await revoked.put("secret/unreadable", bytes("1"), { isSecret: true })),
    wire(await revoked.put("app/x", bytes("1"))),
  ]);
  const { writer } = revoked.get("app/x")!.version;
  await takeOver(one, { isAffected: ({ version }) => version.writer === writer, log: silentLog });
  assert.notEqual(one.get("app/x")!.version.writer, writer);
  assert.equal(one.get("secret/unreadable")!.version.writer, writer);
});
