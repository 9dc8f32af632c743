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
  const { primary } = a.copy;
  for (const node of [a, b]) await node.copy.create({ sizeBytes, isBlank: node !== a });

  await step("a new copy is filled from a directory, and gets no stamp", async () => {
    const dir = `${a.data}-in`;
    await Deno.mkdir(dir);
    await Deno.writeTextFile(`${dir}/first`, contentOf("first"));
    await primary.mount([]);
    await primary.copyFiles("in", dir).finish(signal);
    assert.deepEqual(
      [await primary.unmount(), await primary.unmount(), await stampOf(a)],
      [true, false, undefined],
    );
  });

  await step("a resync keeps to its rate, and reports its progress", async () => {
    const startedMs = performance.now();
    const reports: unknown[] = [];
    const bytesPerSecond = 1 << 20;
    await primary.resync(b, { bytesPerSecond, signal, onProgress: (progress) => reports.push(progress) });
    assert.ok(performance.now() - startedMs > 900 * (await b.copy.usage()).allocatedBytes / bytesPerSecond);
    assert.deepEqual(reports.at(-1), { doneBytes: sizeBytes, totalBytes: sizeBytes, leftBytes: 0 });
  });

  await step("a resync does not continue while it is paused", async () => {
    const canceled = new AbortController();
    let questions = 0;
    const isPaused = () => {
      if (++questions === 3) canceled.abort();
      return true;
    };
    await assert.rejects(primary.resync(b, { bytesPerSecond: Infinity, isPaused, signal: canceled.signal }));
    assert.equal(questions, 3);
  });

  await step("an export refuses a primary with another key", async () => {
    const stranger: Peer = { ...b, open: (request) => b.open({ ...request, key: "0".repeat(64) }, signal) };
    await assert.rejects(primary.mount([stranger]), { peerId: b.id, message: /TLS/ });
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
    assert.deepEqual(await primary.check(DEADLINE_MS), { kind: "serving", peers: [b.id], stalled: [] });
    assert.deepEqual([await b.store.active(), await b.copy.mirror.state()], [[b.id], { kind: "open" }]);
  });

  await step("invalid requests change nothing", async () => {
    const key = "0".repeat(64);
    const { mirror } = b.copy;
    await assert.rejects(mirror.checksums([(sizeBytes + TRAILER_BYTES) / BLOCK_BYTES]), /out of range/);
    await assert.rejects(mirror.checksums(Array(MAX_CHECKSUM_BLOCKS + 1).fill(0)), /number of blocks/);
    await assert.rejects(b.open({ key: "x", sizeBytes, isContinued: false }, signal), { code: "invalid" });
    await assert.rejects(a.open({ key, sizeBytes, isContinued: false }, signal), /it is mounted/);
    await assert.rejects(primary.grow(sizeBytes / 2, [b]), /can only grow/);
    await assert.rejects(a.copy.create({ sizeBytes }), { code: "already-exists" });
    assert.throws(() => a.store.copy("../x", a.image), { code: "invalid" });
  });

  await step("a primary from before a growth fetches the mirror's data", async () => {
    const restore = await a.snapshot();
    await using snapshot = await takeSnapshot(a);
    await write(a, "grown");
    if (!await primary.grow(2 * sizeBytes, [b])) {
      assert.ok(await primary.unmount());
      await a.mount([b]);
    }
    await assert.rejects(snapshot.verify(), /enlarged/);
    const { counter } = (await stampOf(b))!;
    assert.ok(await primary.unmount());
    assert.equal((await stampOf(b))!.counter, counter + 1);
    await restore();
    const failing = { ...b, checksums: () => Promise.reject(new Error("it is cut off")) };
    await assert.rejects(primary.fetch(failing, { isOutdated: true, signal }), { peerId: b.id });
    assert.ok(!(await stampOf(a))!.isIncomplete, "it is usable until a block is overwritten");
    await assert.rejects(primary.fetch(b, { isOutdated: false, onlyIfEqual: true, signal }), /it differs/);
    const onProgress = async () => {
      if ((await stampOf(a))!.isIncomplete) throw new Error("it is cut off");
    };
    await assert.rejects(primary.fetch(b, { isOutdated: true, onProgress, signal }), /cut off/);
    assert.ok((await stampOf(a))!.isIncomplete);
    await primary.fetch(b, { isOutdated: true, signal });
    await primary.fetch(b, { isOutdated: false, onlyIfEqual: true, signal });
    await a.assertEqualTo(b);
  });

  await step("an export that was opened again proves nothing", async () => {
    assert.ok((await b.inspect(signal)).isUninterrupted);
    await b.store.abort(b.id);
    await primary.resync(b, FULL_SPEED);
    assert.ok(!(await b.inspect(signal)).isUninterrupted);
  });

  await step("a mirror takes over with all confirmed writes, and the primary confirms no more", async () => {
    await a.mount([b]);
    await write(a, "confirmed");
    await Deno.writeTextFile(`${a.data}/unconfirmed`, "may be lost");
    await b.mount([]);
    await Promise.all([assert.rejects(primary.flush()), untilStalled(a).then(() => primary.abort())]);
    await removeAll(`${b.data}/unconfirmed`);
    assertFiles(b.data, ["confirmed", "first", "grown"]);
    assert.deepEqual([await primary.check(DEADLINE_MS), existsSync(a.data)], [{ kind: "unmounted" }, false]);
  });

  await step("the former primary is incomplete from its resync until it is served", async () => {
    await assert.rejects(b.copy.primary.serve([a]), { peerId: a.id, message: /has not finished its resync/ });
    const failing = { ...a, checksums: () => Promise.reject(new Error("it is cut off")) };
    await assert.rejects(b.copy.primary.resync(failing, FULL_SPEED), { peerId: a.id });
    assert.ok(!(await stampOf(a))!.isIncomplete, "it is usable until a block is overwritten");
    await b.copy.primary.resync(a, FULL_SPEED);
    assert.deepEqual(await b.copy.primary.check(DEADLINE_MS), { kind: "serving", peers: [], stalled: [] });
    assert.ok((await stampOf(a))!.isIncomplete);
    await write(b, "meanwhile");
    await b.copy.primary.serve([a]);
    assert.ok(!(await stampOf(a))!.isIncomplete);
    assert.deepEqual(await b.copy.primary.compare(a, FULL_SPEED), []);
  });

  await step("a write waits for a mirror that has failed, until that is left out", async () => {
    await a.copy.mirror.close();
    let isConfirmed = false;
    const drop = async () => {
      await untilStalled(b);
      await assert.rejects(b.copy.primary.serve([a]), { peerId: a.id, message: /no longer accepts writes/ });
      assert.ok(!isConfirmed);
      await b.copy.primary.serve([]);
    };
    await Promise.all([write(b, "waiting").then(() => isConfirmed = true), drop()]);
  });

  await step("a mirror that fails during its resync holds up no write, and cannot join", async () => {
    const onProgress = async () => {
      if (!(await stampOf(a))!.isIncomplete) return;
      await a.copy.mirror.close();
      await write(b, "waiting");
    };
    await assert.rejects(b.copy.primary.resync(a, { ...FULL_SPEED, onProgress }), { peerId: a.id });
    await assert.rejects(b.copy.primary.serve([a]), { peerId: a.id, message: /has not finished its resync/ });
  });

  await step("the files are copied out to a directory", async () => {
    const dir = `${b.data}-out`;
    await b.copy.primary.copyFiles("out", dir).finish(signal);
    assertFiles(dir, ["confirmed", "first", "grown", "meanwhile", "waiting"]);
  });

  await step("each snapshot keeps its instant through new back ends, until the unmount", async () => {
    const { primary } = b.copy;
    const names = readdirSync(b.data).sort();
    assert.deepEqual([await a.copy.primary.hasSnapshots(), await primary.hasSnapshots()], [false, true]);
    assert.ok(!primary.isSnapshotInUse);
    await using older = await takeSnapshot(b);
    await using newer = await primary.prepareSnapshot(signal);
    await Deno.writeTextFile(`${b.data}/written`, contentOf("written"));
    assert.deepEqual(await newer.take(signal), { isFlushed: true });
    await primary.resync(a, FULL_SPEED);
    await primary.serve([a]);
    for (const name of names) await Deno.writeTextFile(`${b.data}/${name}`, contentOf("later"));
    await primary.flush();
    assertFiles(`${await older.open()}/data`, names);
    await older.verify();
    await older[Symbol.asyncDispose]();
    assertFiles(`${await newer.open()}/data`, [...names, "written"]);
    await newer.verify();
    assert.ok(primary.isSnapshotInUse);

    for (let count = 1; count < MAX_SNAPSHOTS; count++) await primary.prepareSnapshot(signal);
    await assert.rejects(primary.prepareSnapshot(signal), { code: "exhausted" });
    assert.ok(await primary.unmount());
    assert.ok(newer.broken.aborted);
    await assert.rejects(newer.verify(), /unmounted/);
    assert.deepEqual(await b.store.active(), []);
    await a.assertEqualTo(b);
  });
}

async function takeSnapshot({ copy }: StoreNode): Promise<Snapshot> {
  const snapshot = await copy.primary.prepareSnapshot(signal);
  await snapshot.take(signal);
  return snapshot;
}

/** Returns a text that fills several blocks. */
function contentOf(name: string): string {
  return "".padEnd(2 * BLOCK_BYTES, name);
}

async function write({ data, copy }: StoreNode, name: string): Promise<void> {
  await Deno.writeTextFile(`${data}/${name}`, contentOf(name));
  await copy.primary.flush();
}

function assertFiles(dir: string, names: readonly string[]): void {
  assert.deepEqual(readdirSync(dir).sort(), names);
  for (const name of names) assert.ok(Deno.readTextFileSync(`${dir}/${name}`) === contentOf(name), name);
}

async function untilStalled({ copy }: StoreNode): Promise<void> {
  await until("a peer is stalled", async () => {
    const state = await copy.primary.check(300);
    return state.kind === "serving" && state.stalled.length > 0;
  });
}

async function stampOf(node: StoreNode) {
  return (await node.inspect(signal)).stamp;
}
