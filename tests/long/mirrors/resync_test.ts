import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomBytes, randomInt } from "node:crypto";
import { DEADLINE_MS, until } from "../../support/until.ts";
import { directories } from "../../../runtime/lib/files.ts";
import { RELAY_PREFIX } from "../../../runtime/mirror/back_end.ts";
import { run } from "../../../runtime/mirror/context.ts";
import type { PassOptions, ResyncProgress } from "../../../runtime/mirror/contract.ts";
import { type CopyNode, copyNodes } from "../../../runtime/mirror/testing/qemu_nodes.ts";
import { FULL_SPEED } from "../../../runtime/mirror/testing/store_node.ts";

const [MIB, PAGE_BYTES] = [1 << 20, 4_096];
const FILE_BYTES = 16 * MIB;
const STALL_MS = 2_500;

for (const path of ["two-trip", "one-trip"] as const) {
  Deno.test(`a mirror catches up in one pass on the ${path} path`, async (t) => {
    await using nodes = await copyNodes(3, { hasOwnDisks: true, paths: [path, path, path] });
    const [a, b, c] = nodes, file = `${a.data}/file`;
    const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
    const dd = (
      to: string,
    ) => ["if=/dev/urandom", `of=${to}`, "bs=4K", `count=${FILE_BYTES / PAGE_BYTES}`, "conv=notrunc,fsync"];
    const resync = (options?: Partial<PassOptions>) =>
      a.copy.primary.resync(b, { ...FULL_SPEED, ...options });
    const join = async () => {
      await a.copy.primary.serve([b]);
      assert.deepEqual(await a.copy.primary.compare(b, FULL_SPEED), []);
    };
    const fallBehind = async () => {
      await a.copy.primary.serve([]);
      await run(["dd", ...dd(file)]);
    };
    for (const node of nodes) await node.copy.create({ sizeBytes: 96 * MIB, isBlank: node !== a });
    await a.mount([]);
    await run(["dd", ...dd(file)]);

    await step("a writer that never pauses makes it send no block twice", async () => {
      await using _limit = await limitRate(a, { to: b, rate: "100mbit" });
      const done = resync(), commits = await repeatUntil(done, () => scatter(file));
      // Each commit has 16 pages, and a few of the journal.
      assert.ok(await b.receivedBytes() < 1.25 * FILE_BYTES + 24 * PAGE_BYTES * commits);
      assert.equal(b.asked.checksums, 0);
      await join();
    });

    await step("the next agent sends only the rest, and no stamp reaches the mirror", async () => {
      await fallBehind();
      a.restartAgent({ checkpointMs: 0 });
      const onProgress = async ({ leftBytes }: ResyncProgress) => {
        if (leftBytes > FILE_BYTES / 2) return;
        const counter = async () => (await a.copy.mirror.inspect()).stamp!.counter, before = await counter();
        await until(
          "stamps are written",
          () => a.copy.primary.check(DEADLINE_MS).then(async () => await counter() > before + 1),
        );
        throw new Error("the agent stops");
      };
      await assert.rejects(resync({ bytesPerSecond: 6 * MIB, onProgress }), /the agent stops/);
      assert.ok((await b.copy.mirror.inspect()).stamp!.isIncomplete);
      await scatter(file);
      a.restartAgent();
      const formerBytes = await b.receivedBytes();
      b.asked.checksums = 0;
      await resync();
      assert.ok(await b.receivedBytes() - formerBytes < 0.7 * FILE_BYTES);
      assert.equal(b.asked.checksums, 0);
      await join();
    });

    await step("writes go on if the mirror hangs, and the agent too", async () => {
      await fallBehind();
      a.restartAgent({ stepMs: 3_000 });
      const onProgress = async () => {
        await b.kill("export", "SIGSTOP");
        execFileSync("dd", [...dd(file), "status=none"]);
      };
      await assert.rejects(resync({ onProgress }), { peerId: b.id });
    });

    await step("a link that is too slow ends it, and leaves nothing behind", async () => {
      await using _limit = await limitRate(a, { to: b, rate: "2mbit" });
      await repeatUntil(
        assert.rejects(resync(), /cannot keep up with the writes/),
        () => run(["dd", ...dd(file)]),
      );
      a.restartAgent();
      await until("the relays are removed", async () => {
        await a.copy.primary.check(DEADLINE_MS);
        return !(await directories(`${a.site.dir}/mirrors/${a.id}`)).some((name) =>
          name.startsWith(RELAY_PREFIX)
        );
      });
    });

    await step("it confirms no write that the holder's full disk refuses", async () => {
      await resync();
      await a.site.disk!.fill();
      const retry = async () => {
        await until("the disk is full", async () => {
          const state = await a.copy.primary.check(300);
          return state.kind === "disk-failed" && state.isFull;
        });
        await a.copy.primary.serve([]);
        await a.site.disk!.free();
        await a.copy.primary.serve([]);
      };
      await Promise.all([run(["dd", ...dd(`${a.data}/more`)]), retry()]);
      assert.ok(!a.copy.primary.hasResynced(b.id));
    });

    if (path === "one-trip") {
      await step("a trim meanwhile takes no space", async () => {
        await using _limit = await limitRate(a, { to: b, rate: "100mbit" });
        // It also frees parts of the file that is being copied.
        let freed = 0;
        const trim = 'fallocate -p -o "$1" -l 100K "$0/file" && ' +
          'fallocate -l 30M "$0/gap" && sync -f "$0" && rm "$0/gap" && sync -f "$0" && fstrim "$0"';
        await repeatUntil(resync(), async () => {
          await run(["sh", "-c", trim, a.data, `${freed++}M`]);
          for (const { copy } of [a, b]) assert.ok((await copy.usage()).allocatedBytes < 2.5 * FILE_BYTES);
        });
      });
    }

    await step("it continues after another mirror has joined", async () => {
      const other = a.copy.primary.resync(c, { ...FULL_SPEED, bytesPerSecond: 8 * MIB });
      await repeatUntil(Promise.all([other, resync().then(join)]), () => scatter(file));
      if (!a.copy.primary.hasResynced(c.id)) await a.copy.primary.resync(c, FULL_SPEED);
      await a.copy.primary.serve([b, c]);
      assert.ok(await a.copy.primary.unmount());
      for (const mirror of [b, c]) await mirror.assertEqualTo(a);
    });
  });
}

Deno.test("a catch-up does not hide which mirror in sync has failed", async (t) => {
  await using nodes = await copyNodes(4, { hasOwnDisks: false });
  const [a, failing, healthy, behind] = nodes, { primary } = a.copy;
  const isIncomplete = async () => (await behind.copy.mirror.inspect()).stamp?.isIncomplete === true;
  const stall = async () => {
    await failing.kill("export", "SIGSTOP");
    await until("a heartbeat waits", async () => await primary.unansweredMs() > STALL_MS);
  };
  for (const node of nodes) await node.copy.create({ sizeBytes: 96 * MIB, isBlank: node !== a });
  for (const mirror of [failing, healthy, behind]) await primary.resync(mirror, FULL_SPEED);
  await a.mount([failing, healthy, behind]);
  await primary.serve([failing, healthy]);

  await t.step("none begins while writes wait", async () => {
    await stall();
    const canceled = new AbortController();
    const ended = assert.rejects(primary.resync(behind, { ...FULL_SPEED, signal: canceled.signal }));
    const state = await primary.check(2 * STALL_MS);
    canceled.abort();
    await ended;
    await failing.kill("export", "SIGCONT");
    assert.deepEqual(state.kind === "serving" && state.stalled, [failing.id]);
    assert.ok(!await isIncomplete());
  });

  await t.step("a back end that waits to start a job condemns no healthy mirror", async () => {
    const stalled = Promise.withResolvers<void>();
    const onProgress = async () => {
      if (await isIncomplete()) await stall().then(stalled.resolve);
    };
    const ended = assert.rejects(primary.resync(behind, { ...FULL_SPEED, onProgress }), /have stalled/);
    await Promise.race([stalled.promise, ended]);
    const state = await until("a mirror is blamed", async () => {
      const state = await primary.check(STALL_MS);
      return state.kind === "serving" && state.stalled.length > 0 ? state : undefined;
    });
    await ended;
    assert.ok(state.isGuess || !state.stalled.includes(healthy.id));
    await primary.serve([healthy]);
    assert.ok(await primary.unmount());
    await healthy.assertEqualTo(a);
  });
});

/** Overwrites 16 random pages of a file, and syncs it. */
async function scatter(path: string): Promise<void> {
  using file = await Deno.open(path, { write: true });
  for (let count = 0; count < 16; count++) {
    await file.seek(PAGE_BYTES * randomInt(FILE_BYTES / PAGE_BYTES), Deno.SeekMode.Start);
    await file.write(randomBytes(PAGE_BYTES));
  }
  await file.syncData();
}

/** Repeats `work` until `end` settles, and returns how often. */
async function repeatUntil(end: Promise<unknown>, work: () => Promise<void>): Promise<number> {
  let isOver = false, count = 0;
  const repeat = async () => {
    for (; !isOver; count++) await work();
  };
  await Promise.all([end.finally(() => isOver = true), repeat()]);
  return count;
}

async function limitRate(
  { host }: CopyNode,
  { to, rate }: { to: CopyNode; rate: string },
): Promise<AsyncDisposable> {
  const [{ dev }] = JSON.parse((await host.run("ip", "-json", "route", "get", to.site.address)).stdout);
  await host.run(
    "tc",
    "qdisc",
    "add",
    "dev",
    dev,
    "root",
    "tbf",
    "rate",
    rate,
    "burst",
    "128k",
    "latency",
    "50ms",
  );
  return { [Symbol.asyncDispose]: async () => void await host.run("tc", "qdisc", "del", "dev", dev, "root") };
}
