import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { createClient, createRouterTransport } from "@connectrpc/connect";
import { systemRandom } from "../../../gossip/mod.ts";
import { RecordSchema, RecordService } from "../../../proto/gen/hypercore/v1/record_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { recordAuthor } from "../../trust/beacon/signatures.ts";
import { memoryIdentity } from "../../trust/beacon/testing.ts";
import { recordMessage, recordService, RecordSync } from "./record_sync.ts";
import { NO_VERSION } from "./records.ts";
import { takeOver } from "./take_over.ts";
import { MemoryRecordDisk, memoryStore } from "./testing.ts";
import { toWire } from "./wire.ts";
import type { RecordKey } from "./core/kinds.ts";

const VALUE = Uint8Array.of(1);

type Node = Awaited<ReturnType<typeof node>>;

async function node({ isEnforced = true } = {}) {
  const identity = memoryIdentity();
  const parts = {
    author: recordAuthor(identity),
    disk: new MemoryRecordDisk(),
    isEnforced: () => isEnforced,
  };
  const records = await memoryStore(parts);
  const wire = (key: string) => create(RecordSchema, toWire(records.table.get(key)!));
  return {
    id: identity.nodeId,
    identity,
    records,
    wire,
    reopen: () => memoryStore(parts),
    put: (key: string) => records.put(key as RecordKey, VALUE).then(() => wire(key)),
    /** Returns the keys of the records in force, without those of members. */
    keys: () => records.list("").map(({ key }) => key).filter((key) => !/^(member|denied)\//.test(key)),
  };
}

/** Returns the replication of `to`, which reaches only `from`. */
function syncOf(to: Node, from: Node): RecordSync {
  const service = recordService(from.records);
  return new RecordSync({
    store: to.records,
    client: () =>
      createClient(RecordService, createRouterTransport((router) => router.service(RecordService, service))),
    nodes: () => 2,
    send() {},
    steadyMs: () => 0,
    random: systemRandom(),
    signal: new AbortController().signal,
    log: silentLog,
  });
}

function pull(to: Node, from: Node): Promise<void> {
  return syncOf(to, from).catchUpAll(from.id);
}

/** Returns a founder and the members that it has enrolled. */
async function cluster(size: number): Promise<Node[]> {
  const nodes = await Promise.all(Array.from({ length: size }, () => node()));
  for (const { id } of nodes) await nodes[0].put(`member/${id}`);
  for (const each of nodes.slice(1)) await pull(each, nodes[0]);
  return nodes;
}

async function revoke(revoked: Node, by: Node): Promise<void> {
  await takeOver(by.records, { isAffected: ({ version }) => version.writer === revoked.id, log: silentLog });
  await by.put(`denied/${revoked.id}`);
  await by.records.remove(`member/${revoked.id}`);
}

Deno.test("a node fetches the records on demand only until its first sync", async () => {
  const [one, other] = await cluster(2);
  const sync = syncOf(other, one);
  for (const key of ["secret/first", "secret/second"]) {
    await one.put(key);
    sync.heard(one.id, one.records.table.digest);
    await sync.catchUpIfBehind();
    assert.deepEqual([sync.isBehind, other.keys()], [false, ["secret/first"]]);
  }
});

Deno.test("a node that drops a revoked node's last write fetches the revision before it", async () => {
  const [one, other, revoked] = await cluster(3);
  await one.put("app/shop");
  await pull(revoked, one);
  await revoke(revoked, one);
  // The late write must be the newer one.
  for (let i = 0; i < 9; i++) await revoked.put("app/shop");
  await other.records.merge([revoked.wire("app/shop")]);
  const sync = syncOf(other, one);
  sync.heard(one.id, one.records.table.digest);
  await sync.tick();
  assert.equal(other.records.get("app/shop")?.version.writer, revoked.id);

  await other.records.dropOf(revoked.id);
  await sync.tick();
  assert.equal(other.records.get("app/shop")?.version.writer, one.id);
});

Deno.test("records are accepted from members, also after a rotation, but from no other writer", async () => {
  const [[one, other], stranger] = [await cluster(2), await node()];
  await other.identity.rotate(1_000);
  const received = [await other.put("api-token/known"), await stranger.put("api-token/strange")];
  assert.deepEqual(await one.records.merge(received, { isVouched: true }), { taken: 1, refused: 1 });
  assert.deepEqual(one.keys(), ["api-token/known"]);

  const open = await node({ isEnforced: false });
  assert.deepEqual(await open.records.merge(received), { taken: 2, refused: 0 }, "without enrolment");
});

Deno.test("gossip lets nobody enrol itself or revoke a member", async () => {
  const [[one, other], stranger] = [await cluster(2), await node()];
  const gossip = async (from: Node, key: string) => {
    await from.put(key);
    await syncOf(one, other).received(recordMessage(from.records.table.get(key)!, from.records.keys));
    return one.records.get(key) !== undefined;
  };
  assert(!await gossip(stranger, `member/${stranger.id}`));
  assert(!await gossip(stranger, `denied/${other.id}`));
  assert(await gossip(other, `member/${stranger.id}`));
});

Deno.test("a record that arrives before the one of its writer is not lost", async () => {
  const [[one, other, third], late] = [await cluster(3), await node()];
  await one.put(`member/${late.id}`);
  await pull(late, one);
  const early = await late.put("secret/db");
  assert.deepEqual(await other.records.merge([early]), { taken: 0, refused: 1 });
  await syncOf(other, late).catchUp(late.id, ["secret/db"]);
  assert.deepEqual(other.keys(), ["secret/db"]);
  assert.deepEqual(await third.records.merge([early, late.wire(`member/${late.id}`)]), {
    taken: 2,
    refused: 0,
  });
});

Deno.test("a member that was away agrees with one that has revoked the founder since", async () => {
  const [[founder, away], late] = [await cluster(2), await node()];
  await founder.put(`member/${late.id}`);
  await founder.put("secret/db");
  await pull(late, founder);
  await revoke(founder, late);
  await pull(away, late);
  assert.equal(away.records.table.digest, late.records.table.digest);
  assert.deepEqual(away.keys(), ["secret/db"]);
});

Deno.test("the record of a member cannot be removed without its revocation", async () => {
  const [one, other, hidden] = await cluster(3);
  const key = `member/${hidden.id}`;
  await other.records.remove(key);
  assert.deepEqual(await one.records.merge([other.wire(key)]), { taken: 0, refused: 1 });
  const received = [other.wire(key), await other.put(`denied/${hidden.id}`)];
  assert.deepEqual(await one.records.merge(received), { taken: 2, refused: 0 });
});

Deno.test("what a revoked node wrote is suspended by kind, as soon as the revocation is known", async () => {
  const [one, other, revoked] = await cluster(3);
  const valid = ["app/shop", "backup-key/v", `request/${revoked.id}/0`, "secret/db", "volume/v"];
  const acting = [
    "api-token/t",
    "image/i",
    "new-kind/x",
    "offsite/settings",
    `request/${one.id}/0`,
    "schedule/s",
  ];
  for (const key of [...valid, ...acting]) await revoked.put(key);
  for (const each of [one, other]) await pull(each, revoked);
  assert.deepEqual(other.keys(), [...valid, ...acting].sort());
  const removed: string[] = [];
  other.records.listen("", ({ key, value }) => value ?? removed.push(key));
  await revoke(revoked, one);
  await other.records.merge([one.wire(`denied/${revoked.id}`)]);
  assert.deepEqual([one.keys(), other.keys(), removed.sort()], [valid, valid, acting]);

  const forged = { ...one.wire("api-token/t"), revokedWriter: "" };
  assert.deepEqual(await other.records.merge([forged]), { taken: 0, refused: 1 });
  await pull(other, one);
  assert.deepEqual(other.keys(), valid);
  assert.equal((await other.reopen()).get("api-token/t"), undefined, "after a restart");

  await other.records.signAgain(other.records.table.get("api-token/t")!);
  await other.records.put("schedule/s", VALUE, { replaces: NO_VERSION });
  await other.records.remove("image/i");
  await pull(one, other);
  assert.deepEqual(one.keys(), [...valid, "api-token/t", "schedule/s"].sort());
  assert.equal(one.records.table.get("image/i")!.value, undefined);
});

Deno.test("a revocation forgets neither the images that ran on data, nor the default number of copies", async () => {
  const [n1, n2] = await cluster(2);
  const keys = ["app-images/shop", "volume-default/copies"] as const;
  for (const key of keys) await n2.put(key);
  await pull(n1, n2);
  await revoke(n2, n1);
  assert.deepEqual(n1.keys(), keys);
  for (const key of keys) {
    assert.equal(n1.records.writers.unconfirmedWriter(n1.records.table.get(key)!), n2.id);
  }
});

Deno.test("a record of an unknown kind does not compile, and is quarantined at a revocation", async () => {
  const [n1, n2] = await cluster(2);
  // @ts-expect-error The kind has no row in core/kinds.ts.
  await n2.records.put("of-later-release/a", VALUE);
  await pull(n1, n2);
  assert.deepEqual(n1.keys(), ["of-later-release/a"]);
  await revoke(n2, n1);
  assert.deepEqual(n1.keys(), []);
});
