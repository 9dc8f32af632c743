import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { RecordSchema } from "../../../proto/gen/hypercore/v1/record_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { recordAuthor } from "../../trust/beacon/signatures.ts";
import { memoryIdentity } from "../../trust/beacon/testing.ts";
import type { RecordKey } from "./core/kinds.ts";
import { MAX_KEY_LENGTH, MAX_VALUE_BYTES } from "./core/limits.ts";
import type { SignedRecord } from "./core/record.ts";
import { RecordFile } from "./record_file.ts";
import { NO_VERSION } from "./records.ts";
import { derivedKeys } from "./sealing.ts";
import { MemoryRecordDisk, memoryStore } from "./testing.ts";
import { toWire } from "./wire.ts";
import { assertSettles } from "../../../tests/support/deadline.ts";

const WRITER = new URL("./test_writer.ts", import.meta.url).pathname;

const bytes = (text: string) => new TextEncoder().encode(text);
const wire = (record: unknown) => create(RecordSchema, toWire(record as SignedRecord));

Deno.test("a record that cannot be decoded is ignored, and logged once", async () => {
  const logged: unknown[] = [];
  const store = await memoryStore({ log: { ...silentLog, warn: (_, fields) => logged.push(fields) } });
  const record = await store.put("app/x", bytes("value"));
  const refuse = () => assert.fail("malformed");
  assert.deepEqual([store.read(record, refuse), store.read(record, refuse)], [undefined, undefined]);
  assert.deepEqual(logged, [{ key: "app/x", reason: "malformed" }]);
  assert.equal(store.read(record, (value) => value.length), 5);
});

Deno.test("a secret keeps its hash while its value stays, also when it is signed again", async () => {
  const store = await memoryStore();
  const put = (key: RecordKey, text: string) => store.put(key, bytes(text), { isSecret: true });
  const first = await put("secret/x", "1"), again = await put("secret/x", "1");
  assert.ok(again.version.counter > first.version.counter);
  await store.signAgain(store.table.get("secret/x")!);
  assert.deepEqual(store.get("secret/x")!.contentHash, first.contentHash);
  for (const other of [await put("secret/y", "1"), await put("secret/x", "2"), await put("secret/x", "1")]) {
    assert.notDeepEqual(other.contentHash, first.contentHash);
  }
});

Deno.test("of concurrent writes that replace the same version one succeeds", async () => {
  const store = await memoryStore();
  const results = await Promise.allSettled([1, 2, 3].map((i) => {
    return store.put("app/x", Uint8Array.of(i), { replaces: NO_VERSION });
  }));
  assert.deepEqual(results.map(({ status }) => status), ["fulfilled", "rejected", "rejected"]);
  const { version } = store.get("app/x")!;
  await store.put("app/x", bytes("4"), { replaces: version });
  await assert.rejects(
    store.put("app/x", bytes("5"), { replaces: version }),
    /^RuntimeError: Cannot store record "app\/x": it was changed in the meantime$/,
  );
});

Deno.test("a write that the disk refuses changes nothing, the next one succeeds", async () => {
  const disk = new MemoryRecordDisk();
  const store = await memoryStore({ disk });
  await store.put("app/x", bytes("1"));
  const { digest } = store.table;
  disk.error = new Error("no space left on device");
  await assert.rejects(store.put("app/x", bytes("2")), /Cannot store records: no space left on device$/);
  assert.equal(store.table.digest, digest);
  disk.error = undefined;
  await store.put("app/y", bytes("3"));
  assert.deepEqual((await memoryStore({ disk })).list("").map(({ key }) => key), ["app/x", "app/y"]);
});

Deno.test("concurrent writes share a disk access, and the file is rarely rewritten", async () => {
  const disk = new MemoryRecordDisk();
  const store = await memoryStore({ disk });
  for (let round = 0; round < 5; round++) {
    await Promise.all(Array.from({ length: 500 }, (_, i) => store.put(`app/${i}`, new Uint8Array(8_000))));
  }
  assert.ok(disk.appends <= 25, `${disk.appends}`);
  assert.ok(disk.written.replaced < 2 * disk.written.appended, JSON.stringify(disk.written));
  assert.ok(disk.content!.length < 2.5 * store.table.usage.applications.bytes);
  assert.equal((await memoryStore({ disk })).table.digest, store.table.digest);
});

Deno.test("rule 8: invalid keys and large values are refused", async () => {
  const store = await memoryStore();
  const key = `app/${"x".repeat(MAX_KEY_LENGTH - 4)}`;
  await store.put(key as RecordKey, new Uint8Array(MAX_VALUE_BYTES), { isSecret: true });
  await assert.rejects(
    store.put(`${key}x` as RecordKey, bytes("")),
    /it has 257 characters, the limit is 256$/,
  );
  await assert.rejects(store.put("app/x", new Uint8Array(MAX_VALUE_BYTES + 1)), /the limit is 524288$/);
  for (const wrong of ["", "app", "app/", "/x", "app/a b", "App/x", "app/\n"]) {
    await assert.rejects(store.put(wrong as RecordKey, bytes("")), /a key is a kind and a name/);
  }
  await assert.rejects(store.remove("denied/x"), /a revocation is permanent$/);
  // The largest sealed record is accepted by other members.
  assert.deepEqual(await (await memoryStore()).merge([wire(store.get(key))]), { taken: 1, refused: 0 });
});

Deno.test("a record that its writer did not sign is refused", async () => {
  const [store, other] = [await memoryStore(), await memoryStore()];
  const identity = memoryIdentity();
  const writer = await memoryStore({ author: recordAuthor(identity) });
  const good = wire(await writer.put("app/x", bytes("1"), { isSecret: true }));
  const forged = [
    { key: "app/y" },
    { counter: good.counter + 1n },
    { atMs: 5n },
    { ancestors: "1@x" },
    { contentHash: new Uint8Array(32) },
    { value: undefined },
    { sealedWith: "" },
    { writer: memoryIdentity().nodeId },
    { signature: good.signature.with(9, good.signature[9] ^ 1) },
  ].map((changed) => create(RecordSchema, { ...good, ...changed }));
  assert.deepEqual(await store.merge(forged), { taken: 0, refused: forged.length });
  assert.deepEqual(await store.merge([good]), { taken: 1, refused: 0 });
  await identity.rotate(1);
  const later = wire(await writer.put("app/x", bytes("2")));
  assert.deepEqual(await store.merge([later]), { taken: 1, refused: 0 });
  assert.deepEqual(await other.merge([good, later]), { taken: 2, refused: 0 });
});

Deno.test("a rotation leaves nothing on disk that the old key opens", async () => {
  const disk = new MemoryRecordDisk();
  const secrets = [new Uint8Array(32).fill(1)];
  const store = await memoryStore({ disk, keys: derivedKeys(() => secrets) });
  const before = await store.put("secret/x", bytes("1"), { isSecret: true }) as SignedRecord;
  const { digest } = store.table;
  secrets.unshift(new Uint8Array(32).fill(2));
  await store.reseal();
  secrets.pop();
  assert.equal(store.table.digest, digest);
  assert.deepEqual(store.open(store.get("secret/x")!), bytes("1"));
  assert.equal(disk.content!.toHex().includes(before.value!.toHex()), false);
});

Deno.test("a sealed record that cannot be opened is refused, and prevents no rotation", async () => {
  const secrets = [new Uint8Array(32).fill(1)];
  const keys = derivedKeys(() => secrets);
  const other = await memoryStore({ keys });
  const good = await other.put("secret/good", bytes("1"), { isSecret: true });
  const { value, ...bad } = await other.put("secret/bad", bytes("1"), { isSecret: true }) as SignedRecord;
  const damaged = wire({ ...bad, value: value!.with(20, value![20] ^ 1) });
  const store = await memoryStore({ keys });
  assert.deepEqual(await store.merge([wire(good), damaged]), { taken: 1, refused: 1 });
  // Members without the key cannot detect it.
  const [own] = secrets.splice(0, 1, new Uint8Array(32).fill(2));
  assert.deepEqual(await store.merge([damaged]), { taken: 1, refused: 0 });
  secrets.push(own);
  await store.reseal();
  secrets.pop();
  assert.deepEqual(store.open(store.get("secret/good")!), bytes("1"));
});

Deno.test("a damaged file is kept under another name, and the other records stay", async () => {
  const dir = await Deno.makeTempDir();
  try {
    const disk = new RecordFile(`${dir}/records`);
    const store = await memoryStore({ disk });
    for (const key of ["app/x", "app/y", "app/z"]) await store.put(key as RecordKey, bytes(key));
    const content = await Deno.readFile(disk.path);
    const at = content.toHex().indexOf(bytes("app/y").toHex()) / 2;
    await Deno.writeFile(disk.path, content.with(at, 0));
    const reopened = await memoryStore({ disk: new RecordFile(disk.path) });
    assert.deepEqual(reopened.list("").map(({ key }) => key), ["app/x", "app/z"]);
    assert.deepEqual(await Deno.readFile(`${disk.path}.damaged`), content.with(at, 0));
    for (const { name } of Deno.readDirSync(dir)) {
      assert.equal(Deno.statSync(`${dir}/${name}`).mode! & 0o777, 0o600, name);
    }
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("a write that has resolved survives the death of the process", async () => {
  const dir = await Deno.makeTempDir();
  try {
    const path = `${dir}/records`;
    const child = new Deno.Command(Deno.execPath(), {
      args: ["run", "-A", "--no-check", "--quiet", WRITER, path],
      stdout: "piped",
    }).spawn();
    let output = "";
    for await (const text of child.stdout.pipeThrough(new TextDecoderStream())) {
      output += text;
      if (output.split("\n").length > 200) child.kill("SIGKILL");
    }
    await child.status;
    const written = output.split("\n").slice(0, -1);
    const store = await memoryStore({ disk: new RecordFile(path) });
    assert.ok(written.length >= 200);
    assert.deepEqual(written.filter((i) => store.get(`app/${i}`) === undefined), []);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("a write at any moment after another one is not forgotten", async () => {
  const store = await memoryStore();
  for (let gap = 0; gap < 16; gap++) {
    await store.reseal();
    for (let i = 0; i < gap; i++) await Promise.resolve();
    await assertSettles(store.reseal(), `a write ${gap} turns after another`);
  }
});

Deno.test("the file is rewritten even if the agent restarts before each doubling", async () => {
  const disk = new MemoryRecordDisk();
  for (let start = 0; start < 12; start++) {
    await using store = await memoryStore({ disk });
    await store.put("app/x", new Uint8Array(400_000));
  }
  assert.ok(disk.content!.length < 2_000_000, `${disk.content!.length}`);
});

Deno.test("records are listed by any prefix, in the order of their keys", async () => {
  const store = await memoryStore();
  const keys = ["app-x/a", "app/a", "app/a-b/c", "app/a/b", "app/a/b/c", "app/ab", "secret/a"];
  for (const key of keys.toReversed()) await store.put(key as RecordKey, bytes("1"));
  for (const removed of ["", "app/a/b"]) {
    await store.remove(removed);
    for (const prefix of ["", "ap", "app/", "app/a", "app/a/", "app/a/b/", "app/b/", "none/"]) {
      const wanted = keys.filter((key) => key.startsWith(prefix) && key !== removed);
      assert.deepEqual(store.list(prefix).map(({ key }) => key), wanted, prefix);
    }
  }
});

Deno.test("a record does not inherit the time of a clock that was ahead", async () => {
  let nowMs = 9_000;
  const store = await memoryStore({ nowMs: () => nowMs });
  await store.put("app/x", bytes("1"));
  nowMs = 1_000;
  assert.equal((await store.put("app/x", bytes("2"))).atMs, nowMs);
});
