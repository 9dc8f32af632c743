import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { setTimeout as delay } from "node:timers/promises";
import { loopDevices } from "../../tests/support/disk.ts";
import { DEADLINE_MS, until } from "../../tests/support/until.ts";
import { untilAborted } from "../lib/async.ts";
import { writeAll } from "../lib/streams.ts";
import { MountCalls } from "../userns/mount_calls.ts";
import { run } from "./context.ts";
import { BLOCK_BYTES, FileSystemError, type Peer, type PrimaryState } from "./contract.ts";
import { missingForCopies } from "./requirements.ts";
import { type CopyNode, copyNodes, raiseError } from "./testing/qemu_nodes.ts";
import { storeContract } from "./testing/store_contract.ts";
import { FULL_SPEED } from "./testing/store_node.ts";

const sizeBytes = 64 << 20;
const RECORD_BYTES = 4_096;
const { signal } = FULL_SPEED;

Deno.test("the block store of QEMU meets the contract", async (t) => {
  await using nodes = await copyNodes(2, { hasOwnDisks: false });
  await storeContract(t, nodes);
});

Deno.test("zeros take no space in an image that skips them", async () => {
  await using nodes = await copyNodes(1, { hasOwnDisks: false });
  const [{ store, id, image, data }] = nodes, copy = store.copy(id, image, { skipsZeros: true });
  await copy.create({ sizeBytes });
  await copy.primary.mount([], { mountId: "restore", epoch: 0 });
  await copy.primary.bind(data);
  await Deno.writeFile(`${data}/zeros`, new Uint8Array(sizeBytes / 2));
  assert.ok(await copy.primary.unmount());
  assert.ok((await copy.usage()).allocatedBytes < sizeBytes / 4);
});

Deno.test("copies stay equal through faults, and no confirmed write is lost", async (t) => {
  await using nodes = await copyNodes(3, { hasOwnDisks: true });
  const [a, b, c] = nodes;
  const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
  assert.equal(await a.store.lacks(), undefined);
  assert.match((await missingForCopies([]))!, /apt-get install qemu-system-common/);
  for (const node of nodes) await node.copy.create({ sizeBytes, isBlank: node !== a });
  await a.mount([]);
  const writer = new Writer(`${a.data}/log`);
  const serve = async (...peers: Peer[]) => {
    await a.copy.primary.serve(peers);
    await writer.continues();
  };
  const join = async (peer: CopyNode, ...others: Peer[]) => {
    peer.asked = { checksums: 0 };
    await a.copy.primary.resync(peer, FULL_SPEED);
    await serve(peer, ...others);
    const asked = { ...peer.asked };
    assert.deepEqual(await a.copy.primary.compare(peer, FULL_SPEED), []);
    return asked;
  };
  const stalls = (peer: Peer) =>
    reaches(a, (state) => state.kind === "serving" && state.stalled.join() === peer.id);

  await step("blank copies join under load, and stay sparse", async () => {
    await assert.rejects(a.copy.primary.serve([b]), { peerId: b.id, message: /has not finished its resync/ });
    await join(b);
    await join(c, b);
    assert.ok((await b.copy.usage()).allocatedBytes < sizeBytes / 2);
  });

  await step("the next agent adopts the daemons", async () => {
    for (const node of nodes) node.restartAgent();
    assert.deepEqual(await a.store.active(), [a.id]);
    assert.deepEqual(await a.copy.primary.check(DEADLINE_MS), {
      kind: "serving",
      peers: [b.id, c.id],
      stalled: [],
    });
    assert.deepEqual(await b.copy.mirror.state(), { kind: "open" });
  });

  await step("writes wait for a mirror that is cut off, until it is left out", async () => {
    await c.host.run("ip", "link", "set", c.site.cable!, "down");
    await stalls(c);
    await writer.waits(() => stalls(c));
    // The probe of the front end must not take this for a hang.
    await run(["stat", "--file-system", a.device], { signal: AbortSignal.timeout(DEADLINE_MS) });
    await assert.rejects(a.copy.primary.resync(c, FULL_SPEED), /already in sync/);
    await serve(b);
  });

  await step("an export that has ended is not continued; the bitmap catches it up", async () => {
    await b.kill("export", "SIGTERM");
    await stalls(b);
    await assert.rejects(a.copy.primary.serve([b]), { peerId: b.id, message: /daemon has exited/ });
    await serve();
    assert.equal((await join(b)).checksums, 0);
  });

  await step("a mirror's full disk is no error of the workload", async () => {
    await b.site.disk!.fill();
    const written = random(`${a.data}/large`, 4);
    await until("the export fails", async () => (await b.copy.mirror.state()).kind === "failed");
    assert.deepEqual(await b.copy.mirror.state(), { kind: "failed", reason: "its disk is full" });
    await stalls(b);
    await serve();
    await written;
    await assert.rejects(a.copy.primary.resync(b, FULL_SPEED), { peerId: b.id, message: /its disk is full/ });
    await b.site.disk!.free();
    await join(b);
  });

  await step("a mirror whose disk hangs is noticed", async () => {
    await b.site.disk!.freeze();
    try {
      await stalls(b);
      await serve();
    } finally {
      await b.site.disk!.thaw();
    }
    await join(b);
  });

  await step("the primary's hanging disk is noticed", async () => {
    await a.site.disk!.freeze();
    await reaches(a, ({ kind }) => kind === "disk-hangs").finally(() => a.site.disk!.thaw());
    await writer.continues();
  });

  await step("a mirror whose disk fails and forgets writes is resynced", async () => {
    await run([
      "dd",
      "if=/dev/urandom",
      `of=${a.data}/large`,
      "bs=1M",
      "count=1",
      "oflag=direct",
      "conv=notrunc",
    ]);
    b.site.disk!.cutPower();
    await until("the export fails", async () => (await b.copy.mirror.state()).kind === "failed");
    await serve();
    await b.store.abort(b.id);
    await b.site.disk!.restorePower();
    assert.equal((await join(b)).checksums, 0);
  });

  await step("writes wait for a dead back end, and for the primary's full disk", async () => {
    await a.kill("back");
    await reaches(a, ({ kind }) => kind === "no-back-end");
    await serve(b);
    await a.site.disk!.fill();
    const written = random(`${a.data}/other`, 4);
    await reaches(a, (state) => state.kind === "disk-failed" && state.isFull);
    await a.site.disk!.free();
    await serve(b);
    await written;
  });

  await step("a comparison finds a damaged block, and checksums repair it", async () => {
    await run([
      "dd",
      "if=/dev/urandom",
      `of=${b.image}`,
      `bs=${BLOCK_BYTES}`,
      "seek=1023",
      "count=1",
      "conv=notrunc",
    ]);
    assert.deepEqual(await a.copy.primary.compare(b, FULL_SPEED), [1023]);
    await serve();
    await a.copy.primary.resync(b, { ...FULL_SPEED, distrustsBitmap: true });
    await join(b);
  });

  await step("a mirror takes over, and the waiting primary can be unmounted", async () => {
    await b.copy.mirror.close();
    await stalls(b);
    await writer.waits(() => b.mount([]));
    await a.copy.primary.abort();
    await writer.failure;
    await writer.assertIn(`${b.data}/log`);
    assert.deepEqual([await a.store.active(), existsSync(a.data)], [[], false]);
  });

  await step("the former primary returns, and a clean end leaves equal copies", async () => {
    await b.copy.primary.resync(a, FULL_SPEED);
    await b.copy.primary.serve([a]);
    assert.equal(await b.copy.primary.unmount(), true);
    await a.assertEqualTo(b);
  });
});

Deno.test("a mirrored volume is converted, grown and mounted like a directory", async (t) => {
  await using nodes = await copyNodes(2, { hasOwnDisks: false });
  const [a, b] = nodes, { primary } = a.copy;
  for (const node of nodes) await node.copy.create({ sizeBytes, isBlank: node !== a });
  await primary.resync(b, FULL_SPEED);
  await a.mount([b]);

  await t.step("files are copied in and out, also a change that keeps size and time", async () => {
    const [dir, out] = [`${a.site.dir}/in`, `${a.site.dir}/out`];
    const put = (text: string) =>
      run(["sh", "-c", `mkdir -p $0 && echo ${text} >$0/f && touch -d @1 $0/f && chown -R 70 $0`, dir]);
    await put("one");
    using copy = primary.copyFiles("in", dir);
    await copy.prepare(signal);
    await put("two");
    await copy.finish(signal);
    await primary.copyFiles("out", out).finish(signal);
    await run(["diff", "-r", dir, out]);
    assert.equal((await Deno.stat(out)).uid, 70);
    await run([
      "fallocate",
      "-l",
      String((await a.copy.usage()).level!.free.bytes - (1 << 20)),
      `${a.site.dir}/mirrors/${a.id}/root/filler`,
    ]);
    await random(`${dir}/large`, 4);
    await assert.rejects(primary.copyFiles("in", dir).prepare(signal), { code: "exhausted" });
  });

  await t.step("it can be mounted with mapped ids", async () => {
    const calls = new MountCalls();
    using users = await calls.createUsers([{ inside: 0, outside: 100_000, size: 1_000 }]);
    const target = await Deno.makeTempDir({ dir: a.site.dir });
    calls.mountMapped({ source: a.data, target, isReadOnly: false }, users);
    assert.equal((await Deno.stat(`${target}/f`)).uid, 100_070);
    // Only the removal ends the copies of the mount that the namespaces of other tests have got meanwhile.
    await run(["umount", target]);
    await Deno.remove(target);
  });

  await t.step("it refuses to punch holes, which it would not zero", async () => {
    await assert.rejects(
      run(["fallocate", "--punch-hole", "-l", "512", a.device]),
      /supported/,
    );
  });

  await t.step("a mirror that returns gets only what was written since a recent flush", async () => {
    const record = `${a.site.dir}/mirrors/${a.id}/front/bitmap-${b.id}`;
    await run(["sync", "--file-system", a.data]);
    const before = await Deno.readTextFile(record);
    await until("the bitmap starts anew", async () => {
      await primary.check(DEADLINE_MS);
      return await Deno.readTextFile(record) !== before;
    });
    await primary.serve([]);
    const formerBytes = await b.receivedBytes();
    await primary.resync(b, FULL_SPEED);
    await primary.serve([b]);
    const sentBytes = await b.receivedBytes() - formerBytes;
    assert.ok(sentBytes < 1 << 20, `${sentBytes}`);
  });

  await t.step("reads stay on the primary", async () => {
    const packets = async () => {
      const { stdout } = await b.host.run("ip", "-json", "-statistics", "link", "show", b.site.cable!);
      return JSON.parse(stdout)[0].stats64.rx.packets;
    };
    const before = await packets(), reads = 256;
    await run(["dd", `if=${a.device}`, "of=/dev/null", "iflag=direct", "bs=4K", `count=${reads}`]);
    assert.ok(await packets() - before < reads);
  });

  await t.step("it grows, also when full and after an interruption", async () => {
    await assert.rejects(random(`${a.data}/rest`, 64), { code: "exhausted" });
    await assert.rejects(run(["sh", "-c", 'i=0; while true >"$0/$((i+=1))"; do :; done; exit 1', a.data]), {
      code: "exhausted",
    });
    const away: Peer = { ...b, open: () => Promise.reject(new Error("its agent restarts")) };
    await assert.rejects(primary.grow(2 * sizeBytes, [away]), { peerId: b.id });
    assert.equal((await primary.fileSystem())!.filledBytes, sizeBytes);
    if (!await primary.grow(2 * sizeBytes, [b])) {
      assert.ok(await primary.unmount());
      await a.mount([b]);
    }
    assert.ok((await a.copy.usage()).level!.total.bytes > 1.5 * sizeBytes);
    assert.equal((await b.copy.usage()).sizeBytes, 2 * sizeBytes);
  });

  await t.step("after an error of the file system, it is checked and writable again", async () => {
    await raiseError(a.site.dir);
    await reaches(a, ({ kind }) => kind === "read-only");
    await primary.abort();
    assert.ok(await primary.hasErrors());
    await primary.resync(b, FULL_SPEED);
    await a.mount([b]);
    await random(`${a.data}/checked`, 1);
    assert.equal((await primary.check(DEADLINE_MS)).kind, "serving");
  });

  await t.step("after the front end's death, it is mounted again", async () => {
    const writer = new Writer(`${a.data}/log`);
    await writer.continues();
    await a.kill("front");
    await writer.failure;
    await reaches(a, ({ kind }) => kind === "broken");
    await primary.abort();
    await primary.resync(b, FULL_SPEED);
    await a.mount([b]);
    await writer.assertIn(`${a.data}/log`);
    await a.store.end(a.id);
    await a.assertEqualTo(b);
    assert.deepEqual(loopDevices(a.site.dir), []);
  });

  await t.step("an unmount that stalls fails, and loses no unsynced file", async () => {
    await a.mount([b]);
    a.restartAgent({ idleMs: 300 });
    const content = "unsynced".repeat(1 << 17);
    await Deno.writeTextFile(`${a.data}/closed`, content);
    await b.kill("export", "SIGSTOP");
    await assert.rejects(a.copy.primary.unmount(), { code: "timeout" });
    a.restartAgent({ stepMs: 700 });
    await assert.rejects(a.copy.primary.unmount(), { code: "timeout", message: /does not respond/ });
    await b.kill("export", "SIGCONT");
    a.restartAgent();
    assert.ok(await a.copy.primary.unmount());
    await b.mount([a]);
    assert.ok(await Deno.readTextFile(`${b.data}/closed`) === content);
    assert.ok(await b.copy.primary.unmount());
  });

  await t.step("a front end that does not answer is killed", async () => {
    a.restartAgent({ frontHangMs: 500 });
    await a.mount([b]);
    const writer = new Writer(`${a.data}/second-log`);
    await writer.continues();
    await a.kill("front", "SIGSTOP");
    await reaches(a, ({ kind }) => kind === "broken");
    await writer.failure;
    await b.mount([]);
    await writer.assertIn(`${b.data}/second-log`);
  });
});

Deno.test("a new back end finds the one of two mirrors whose disk hangs", async () => {
  await using nodes = await copyNodes(3, { hasOwnDisks: true });
  const [a, ...mirrors] = nodes, [healthy, hanging] = mirrors, { primary } = a.copy;
  for (const node of nodes) await node.copy.create({ sizeBytes: 16 << 20, isBlank: node !== a });
  for (const mirror of mirrors) await primary.resync(mirror, FULL_SPEED);
  await a.mount(mirrors);
  await hanging.site.disk!.freeze();
  try {
    await reaches(a, (state) => state.kind === "serving" && state.stalled.includes(hanging.id));
    a.restartAgent({ stepMs: 8_000 });
    await assert.rejects(a.copy.primary.serve(mirrors), { peerId: hanging.id });
    a.restartAgent();
    await a.copy.primary.serve([healthy]);
    await a.copy.primary.flush();
  } finally {
    await hanging.site.disk!.thaw();
  }
});

Deno.test("a volume is mounted while another one hangs", async () => {
  await using nodes = await copyNodes(2, { hasOwnDisks: false });
  const [hanging, other] = nodes;
  for (const node of nodes) await node.copy.create({ sizeBytes, isBlank: false });
  await hanging.mount([]);
  await hanging.kill("front", "SIGSTOP");
  await until(
    "the kernel no longer has the file's attributes in its cache",
    () => run(["stat", hanging.device], { signal: AbortSignal.timeout(1_000) }).then(() => false, () => true),
  );
  await untilAborted(other.mount([]), AbortSignal.timeout(DEADLINE_MS));
});

Deno.test("a mount completes a growth, and keeps a damaged file system read-only", async () => {
  await using nodes = await copyNodes(1, { hasOwnDisks: false });
  const [a] = nodes, { primary } = a.copy;
  const edit = (request: string) => run(["debugfs", "-w", "-R", request, a.image]);
  await a.copy.create({ sizeBytes });
  // As an interrupted resize2fs leaves it. The last MiB is too small for a block group.
  const grownBytes = 129 << 20;
  await Deno.truncate(a.image, grownBytes);
  for (const request of ["clri <7>", "ssv state 3"]) await edit(request);
  await a.mount([]);
  assert.ok((await primary.fileSystem())!.filledBytes >= grownBytes);
  for (const name of ["kept", "unlinked"]) await Deno.writeTextFile(`${a.data}/${name}`, name);
  await primary.unmount();

  for (const request of ["unlink data/unlinked", "ssv state 3", "ssv error_count 1"]) await edit(request);
  await a.mount([]);
  a.restartAgent();
  assert.equal((await a.copy.primary.fileSystem())!.isDamaged, true);
  assert.equal((await a.copy.primary.check(DEADLINE_MS)).kind, "serving");
  assert.equal(await Deno.readTextFile(`${a.data}/kept`), "kept");
  await assert.rejects(Deno.writeTextFile(`${a.data}/new`, ""), /Read-only/);
  assert.ok(await a.copy.primary.unmount());

  await edit("clri <2>");
  await assert.rejects(a.mount([]), FileSystemError);
});

/** A workload that appends records and syncs each, until its first error. */
class Writer {
  /** Resolves with that error. */
  readonly failure: Promise<unknown>;
  #confirmed = 0;
  #error: unknown;

  constructor(path: string) {
    this.failure = this.#run(path).catch((error) => this.#error = error);
  }

  async continues(): Promise<void> {
    const before = this.#confirmed;
    await until("writes are confirmed", () => this.#error !== undefined || this.#confirmed > before + 1);
    assert.ifError(this.#error);
  }

  /** Asserts that no write that begins during `work` is confirmed or fails. */
  async waits(work: () => Promise<unknown>): Promise<void> {
    const before = this.#confirmed;
    await work();
    assert.ifError(this.#error);
    assert.ok(this.#confirmed <= before + 1);
  }

  /** Asserts that a file has all confirmed records. */
  async assertIn(path: string): Promise<void> {
    const expected = Array.from({ length: this.#confirmed }, (_, index) => record(index)).join("");
    assert.ok((await Deno.readTextFile(path)).startsWith(expected));
  }

  async #run(path: string): Promise<void> {
    using file = await Deno.open(path, { append: true, create: true });
    for (;; await delay(20)) {
      await writeAll(file, new TextEncoder().encode(record(this.#confirmed)));
      await file.syncData();
      this.#confirmed++;
    }
  }
}

function record(index: number): string {
  return String(index).padEnd(RECORD_BYTES);
}

async function reaches(node: CopyNode, isExpected: (state: PrimaryState) => boolean): Promise<void> {
  let state: PrimaryState;
  await until(
    () => JSON.stringify(state),
    async () => isExpected(state = await node.copy.primary.check(300)),
  );
}

function random(path: string, mebibytes: number): Promise<void> {
  const written = run(["dd", "if=/dev/urandom", `of=${path}`, "bs=1M", `count=${mebibytes}`, "conv=fsync"]);
  written.catch(() => {}); // before it is awaited, a rejection would end the process without any clean-up
  return written;
}
