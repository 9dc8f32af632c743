import assert from "node:assert/strict";
import { existsSync, readdirSync } from "node:fs";
import { DEADLINE_MS, until } from "../../../tests/support/until.ts";
import {
  BLOCK_BYTES,
  MAX_CHECKSUM_BLOCKS,
  MAX_SNAPSHOTS,
  MIN_COPY_BYTES,
  type Peer,
  type Snapshot,
  TRAILER_BYTES,
} from "../contract.ts";
import { removeAll } from "../../lib/files.ts";
import { FULL_SPEED, type StoreNode } from "./store_node.ts";

const sizeBytes = MIN_COPY_BYTES;
const { signal } = FULL_SPEED;

/**
 * Tests what the agent expects of any `BlockStore`, on two nodes that have no image yet. Each step builds on
 * the previous one.
 */
export async function storeContract(t: Deno.TestContext, [a, b]: readonly StoreNode[]): Promise<void> {
  const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
  const { holder } = a.copy;
  for (const node of [a, b]) await node.copy.create({ sizeBytes, isBlank: node !== a });

  await step("a new copy is filled from a directory, and gets no stamp", async () => {
    const dir = `${a.data}-in`;
    await Deno.mkdir(dir);
    await Deno.writeTextFile(`${dir}/first`, contentOf("first"));
    await holder.mount([]);
    await holder.copyFiles("in", dir).finish(signal);
    assert.deepEqual([await holder.unmount(), await holder.unmount(), await stampOf(a)], [
      true,
      false,
      undefined,
    ]);
  });

  await step("a catch-up keeps to its rate, and reports its progress", async () => {
    const startedMs = performance.now();
    const reports: unknown[] = [];
    const bytesPerSecond = 1 << 20;
    await holder.catchUp(b, { bytesPerSecond, signal, onProgress: (progress) => reports.push(progress) });
    assert.ok(performance.now() - startedMs > 900 * (await b.copy.usage()).allocatedBytes / bytesPerSecond);
    assert.deepEqual(reports.at(-1), { doneBytes: sizeBytes, totalBytes: sizeBytes, leftBytes: 0 });
  });

  await step("a catch-up does not continue while it is paused", async () => {
    const canceled = new AbortController();
    let questions = 0;
    const isPaused = () => {
      if (++questions === 3) canceled.abort();
      return true;
    };
    await assert.rejects(holder.catchUp(b, { bytesPerSecond: Infinity, isPaused, signal: canceled.signal }));
    assert.equal(questions, 3);
  });

  await step("an export refuses a holder with another key", async () => {
    const stranger: Peer = { ...b, open: (request) => b.open({ ...request, key: "0".repeat(64) }, signal) };
    await assert.rejects(holder.mount([stranger]), { peerId: b.id, message: /TLS/ });
    assert.deepEqual(await a.store.active(), []);
  });

  await step("a mount advances the stamps of all copies by two", async () => {
    await a.mount([b]);
    const stamp = { ...await stampOf(a), counter: 2 };
    const { hashedBlocks: _, ...report } = await b.inspect(signal);
    assert.deepEqual(report, {
      stamp,
      isUninterrupted: true,
      sizeBytes: sizeBytes + TRAILER_BYTES,
    });
    assert.deepEqual(await holder.check(DEADLINE_MS), { kind: "serving", peers: [b.id], stalled: [] });
    assert.deepEqual([await b.store.active(), await b.copy.mirror.state()], [[b.id], { kind: "open" }]);
  });

  await step("invalid requests change nothing", async () => {
    const key = "0".repeat(64);
    const { mirror } = b.copy;
    await assert.rejects(mirror.checksums([(sizeBytes + TRAILER_BYTES) / BLOCK_BYTES]), /out of range/);
    await assert.rejects(mirror.checksums(Array(MAX_CHECKSUM_BLOCKS + 1).fill(0)), /number of blocks/);
    await assert.rejects(b.open({ key: "x", sizeBytes, isContinued: false }, signal), { code: "invalid" });
    await assert.rejects(a.open({ key, sizeBytes, isContinued: false }, signal), /it is mounted/);
    await assert.rejects(holder.grow(sizeBytes / 2, [b]), /can only grow/);
    await assert.rejects(a.copy.create({ sizeBytes }), { code: "already-exists" });
    assert.throws(() => a.store.copy("../x", a.image), { code: "invalid" });
  });

  await step("a holder from before a growth fetches the mirror's data", async () => {
    const restore = await a.snapshot();
    await using snapshot = await takeSnapshot(a);
    await write(a, "grown");
    if (!await holder.grow(2 * sizeBytes, [b])) {
      assert.ok(await holder.unmount());
      await a.mount([b]);
    }
    await assert.rejects(snapshot.verify(), /enlarged/);
    const { counter } = (await stampOf(b))!;
    assert.ok(await holder.unmount());
    assert.equal((await stampOf(b))!.counter, counter + 1);
    await restore();
    const failing = { ...b, checksums: () => Promise.reject(new Error("it is cut off")) };
    await assert.rejects(holder.fetch(failing, { isOutdated: true, signal }), { peerId: b.id });
    assert.ok(!(await stampOf(a))!.isIncomplete, "it is usable until a block is overwritten");
    await assert.rejects(holder.fetch(b, { isOutdated: false, onlyIfEqual: true, signal }), /it differs/);
    const onProgress = async () => {
      if ((await stampOf(a))!.isIncomplete) throw new Error("it is cut off");
    };
    await assert.rejects(holder.fetch(b, { isOutdated: true, onProgress, signal }), /cut off/);
    assert.ok((await stampOf(a))!.isIncomplete);
    await holder.fetch(b, { isOutdated: true, signal });
    await holder.fetch(b, { isOutdated: false, onlyIfEqual: true, signal });
    await a.assertEqualTo(b);
  });

  await step("an export that was opened again proves nothing", async () => {
    assert.ok((await b.inspect(signal)).isUninterrupted);
    await b.store.abort(b.id);
    await holder.catchUp(b, FULL_SPEED);
    assert.ok(!(await b.inspect(signal)).isUninterrupted);
  });

  await step("a mirror takes over with all confirmed writes, and the holder confirms no more", async () => {
    await a.mount([b]);
    await write(a, "confirmed");
    await Deno.writeTextFile(`${a.data}/unconfirmed`, "may be lost");
    await b.mount([]);
    await Promise.all([assert.rejects(holder.flush()), untilStalled(a).then(() => holder.abort())]);
    await removeAll(`${b.data}/unconfirmed`);
    assertFiles(b.data, ["confirmed", "first", "grown"]);
    assert.deepEqual([await holder.check(DEADLINE_MS), existsSync(a.data)], [{ kind: "unmounted" }, false]);
  });

  await step("the former holder is incomplete from its catch-up until it is served", async () => {
    await assert.rejects(b.copy.holder.serve([a]), { peerId: a.id, message: /has not finished its resync/ });
    const failing = { ...a, checksums: () => Promise.reject(new Error("it is cut off")) };
    await assert.rejects(b.copy.holder.catchUp(failing, FULL_SPEED), { peerId: a.id });
    assert.ok(!(await stampOf(a))!.isIncomplete, "it is usable until a block is overwritten");
    await b.copy.holder.catchUp(a, FULL_SPEED);
    assert.deepEqual(await b.copy.holder.check(DEADLINE_MS), { kind: "serving", peers: [], stalled: [] });
    assert.ok((await stampOf(a))!.isIncomplete);
    await write(b, "meanwhile");
    await b.copy.holder.serve([a]);
    assert.ok(!(await stampOf(a))!.isIncomplete);
    assert.deepEqual(await b.copy.holder.compare(a, FULL_SPEED), []);
  });

  await step("a write waits for a mirror that has failed, until that is left out", async () => {
    await a.copy.mirror.close();
    let isConfirmed = false;
    const drop = async () => {
      await untilStalled(b);
      await assert.rejects(b.copy.holder.serve([a]), { peerId: a.id, message: /no longer accepts writes/ });
      assert.ok(!isConfirmed);
      await b.copy.holder.serve([]);
    };
    await Promise.all([write(b, "waiting").then(() => isConfirmed = true), drop()]);
  });

  await step("a mirror that fails during its catch-up holds up no write, and cannot join", async () => {
    const onProgress = async () => {
      if (!(await stampOf(a))!.isIncomplete) return;
      await a.copy.mirror.close();
      await write(b, "waiting");
    };
    await assert.rejects(b.copy.holder.catchUp(a, { ...FULL_SPEED, onProgress }), { peerId: a.id });
    await assert.rejects(b.copy.holder.serve([a]), { peerId: a.id, message: /has not finished its resync/ });
  });

  await step("the files are copied out to a directory", async () => {
    const dir = `${b.data}-out`;
    await b.copy.holder.copyFiles("out", dir).finish(signal);
    assertFiles(dir, ["confirmed", "first", "grown", "meanwhile", "waiting"]);
  });

  await step("each snapshot keeps its instant through new back ends, until the unmount", async () => {
    const { holder } = b.copy;
    const names = readdirSync(b.data).sort();
    assert.deepEqual([await a.copy.holder.hasSnapshots(), await holder.hasSnapshots()], [false, true]);
    assert.ok(!holder.isSnapshotInUse);
    await using older = await takeSnapshot(b);
    await using newer = await holder.prepareSnapshot(signal);
    await Deno.writeTextFile(`${b.data}/written`, contentOf("written"));
    assert.deepEqual(await newer.take(signal), { isFlushed: true });
    await holder.catchUp(a, FULL_SPEED);
    await holder.serve([a]);
    for (const name of names) await Deno.writeTextFile(`${b.data}/${name}`, contentOf("later"));
    await holder.flush();
    assertFiles(`${await older.open()}/data`, names);
    await older.verify();
    await older[Symbol.asyncDispose]();
    assertFiles(`${await newer.open()}/data`, [...names, "written"]);
    await newer.verify();
    assert.ok(holder.isSnapshotInUse);

    for (let count = 1; count < MAX_SNAPSHOTS; count++) await holder.prepareSnapshot(signal);
    await assert.rejects(holder.prepareSnapshot(signal), { code: "exhausted" });
    assert.ok(await holder.unmount());
    assert.ok(newer.broken.aborted);
    await assert.rejects(newer.verify(), /unmounted/);
    assert.deepEqual(await b.store.active(), []);
    await a.assertEqualTo(b);
  });
}

async function takeSnapshot({ copy }: StoreNode): Promise<Snapshot> {
  const snapshot = await copy.holder.prepareSnapshot(signal);
  await snapshot.take(signal);
  return snapshot;
}

/** Returns a text that fills several blocks. */
function contentOf(name: string): string {
  return "".padEnd(2 * BLOCK_BYTES, name);
}

async function write({ data, copy }: StoreNode, name: string): Promise<void> {
  await Deno.writeTextFile(`${data}/${name}`, contentOf(name));
  await copy.holder.flush();
}

function assertFiles(dir: string, names: readonly string[]): void {
  assert.deepEqual(readdirSync(dir).sort(), names);
  for (const name of names) assert.ok(Deno.readTextFileSync(`${dir}/${name}`) === contentOf(name), name);
}

async function untilStalled({ copy }: StoreNode): Promise<void> {
  await until("a peer is stalled", async () => {
    const state = await copy.holder.check(300);
    return state.kind === "serving" && state.stalled.length > 0;
  });
}

async function stampOf(node: StoreNode) {
  return (await node.inspect(signal)).stamp;
}
