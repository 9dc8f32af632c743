import assert from "node:assert/strict";
import { RuntimeError } from "../../runtime/errors.ts";
import { workloadState } from "./convert.ts";
import { DiskGuard, type DiskUse, IDLE_INTERVAL_MS, SLOW_INTERVAL_MS } from "./disk_guard.ts";
import { DISK_POLL_MS } from "./disk_watch.ts";
import { request, settle, startManager } from "./testing.ts";

const GB = 1e9;
const space = (freeGb: number) => ({ freeBytes: freeGb * GB, totalBytes: 100 * GB });

/** Measures workloads with these sizes in GB; returns the findings as `id kind`. */
function judge(guard: DiskGuard, freeGb: number, options: { nowMs: number; uses: Record<string, number> }) {
  const uses: DiskUse[] = Object.entries(options.uses).map(([id, gb]) => ({ id, usedBytes: gb * GB }));
  const measured = { uses, nowMs: options.nowMs, tookMs: 100 };
  return guard.judge(space(freeGb), measured).map(({ id, kind }) => `${id} ${kind}`);
}

Deno.test("the workload that takes the last space of a disk is stopped, not the largest", () => {
  const guard = new DiskGuard({ reserve: 0.05 });
  assert.deepEqual(judge(guard, 20, { nowMs: 0, uses: { db: 40, web: 1 } }), []);
  assert.deepEqual(judge(guard, 6, { nowMs: 1_000, uses: { db: 41, web: 14 } }), [], "enough is free");
  assert.deepEqual(judge(guard, 4, { nowMs: 2_000, uses: { db: 41.5, web: 15.5 } }), ["web filling-disk"]);
  // The stopped workload keeps its files, so the others may use half of the rest.
  assert.deepEqual(judge(guard, 3, { nowMs: 3_000, uses: { db: 42.5 } }), []);
  assert.deepEqual(judge(guard, 1.9, { nowMs: 4_000, uses: { db: 43.6 } }), ["db filling-disk"]);
});

Deno.test("a workload that grows slowly is stopped only when no space is left", () => {
  const guard = new DiskGuard({ reserve: 0.05 });
  judge(guard, 4.9, { nowMs: 0, uses: { db: 40 } });
  assert.deepEqual(judge(guard, 4.8, { nowMs: 60_000, uses: { db: 40.1 } }), []);
  assert.deepEqual(judge(guard, 0.4, { nowMs: 3_000_000, uses: { db: 44.5 } }), ["db filling-disk"]);
});

Deno.test("no workload is stopped for files of other programs, or at the agent's start", () => {
  const guard = new DiskGuard({ reserve: 0.05 });
  assert.deepEqual(judge(guard, 1, { nowMs: 0, uses: { db: 40 } }), []);
  assert.deepEqual(judge(guard, 0.5, { nowMs: 1_000, uses: { db: 40.01 } }), []);
  const disabled = new DiskGuard({ reserve: 0 });
  judge(disabled, 10, { nowMs: 0, uses: {} });
  assert.deepEqual(judge(disabled, 0, { nowMs: 1_000, uses: { web: 10 } }), []);
});

Deno.test("a workload is not stopped for a few blocks on a disk that another program has filled", () => {
  for (const firstFreeGb of [20, 0.001]) {
    const guard = new DiskGuard({ reserve: 0.05 });
    judge(guard, firstFreeGb, { nowMs: 0, uses: { db: 40 } });
    assert.deepEqual(judge(guard, 0.000_01, { nowMs: 1_000, uses: { db: 40 } }), []);
    assert.deepEqual(judge(guard, 0, { nowMs: 2_000, uses: { db: 40.000_01, small: 0.000_1 } }), []);
    assert.deepEqual(judge(guard, 0, { nowMs: 3_000, uses: { db: 40.000_02, small: 0.000_1 } }), []);
  }
});

Deno.test("a workload that fills a disk in small steps, or the rest of it quickly, is stopped", () => {
  const slow = new DiskGuard({ reserve: 0.05 });
  const found = Array.from(
    { length: 500 },
    (_, i) => judge(slow, 5 - i / 100, { nowMs: i * 60_000, uses: { db: i / 100 } }),
  );
  assert.equal(found.flat()[0], "db filling-disk");
  const fast = new DiskGuard({ reserve: 0.05 });
  judge(fast, 90, { nowMs: 0, uses: { hog: 0 } });
  assert.deepEqual(judge(fast, 2, { nowMs: 1_000, uses: { hog: 0 } }), []);
  assert.deepEqual(judge(fast, 1, { nowMs: 2_000, uses: { hog: 1 } }), ["hog filling-disk"]);
});

Deno.test("a workload is not stopped for files that it had before its first measurement", () => {
  const guard = new DiskGuard({ reserve: 0.05 });
  judge(guard, 4, { nowMs: 0, uses: { web: 1 } });
  assert.deepEqual(judge(guard, 3.9, { nowMs: 60_000, uses: { web: 1, db: 40 } }), [], "db has restarted");
  assert.deepEqual(judge(guard, 2.9, { nowMs: 120_000, uses: { web: 1, db: 41 } }), ["db filling-disk"]);
});

Deno.test("a workload that fills the disk before its first measurement is stopped", () => {
  const guard = new DiskGuard({ reserve: 0.05 });
  judge(guard, 20, { nowMs: 0, uses: { web: 1 } });
  assert.deepEqual(judge(guard, 0, { nowMs: 1_000, uses: { web: 2, hog: 19 } }), ["hog filling-disk"]);
});

Deno.test("files are measured when free space shrinks, and otherwise rarely", () => {
  const guard = new DiskGuard({ reserve: 0.05 });
  const isDue = (freeGb: number, nowMs: number, ...limited: string[]) =>
    guard.isDue(space(freeGb), { nowMs, limits: limited.map((id) => ({ id, limitBytes: 3 * GB })) });
  assert.equal(isDue(50, 0), true, "nothing is known");
  judge(guard, 50, { nowMs: 0, uses: { a: 1 } });
  assert.equal(isDue(49, 2_000, "a"), false, "it cannot have reached its limit");
  assert.equal(isDue(48, 2_000, "a"), true);
  assert.equal(isDue(48, 2_000, "new"), false);
  assert.equal(isDue(47, 2_000, "new"), true);
  assert.equal(isDue(48, 999, "a"), false, "measurements take a tenth of the time at most");
  assert.equal(isDue(50, SLOW_INTERVAL_MS, "a"), true, "others may have freed what it took");
  guard.judge(space(50), { uses: [], nowMs: 0, tookMs: 100 });
  assert.equal(isDue(20, SLOW_INTERVAL_MS), false);
  assert.equal(isDue(9, 2_000), true, "the disk is nearly full");
  assert.equal(isDue(50, IDLE_INTERVAL_MS), true);
});

Deno.test("a workload whose files cannot be measured does not hide others beyond their limit", async () => {
  const { manager, engine, clock } = await startManager();
  await using _manager = manager;
  await using _disk = manager.watchDisk({ reserve: 0.05 });
  const broken = await manager.spawn(request());
  const large = await manager.spawn(request({ diskBytes: 100n << 20n, ports: {} }));
  engine.diskUsage = (id) =>
    id === broken.id
      ? Promise.reject(new RuntimeError("failed", "lstat /tmp/1: no such file or directory"))
      : Promise.resolve(200 << 20);
  clock.advance(DISK_POLL_MS);
  await settle();
  assert.deepEqual([broken.phase, large.phase], ["running", "failed"]);
});

Deno.test("a workload beyond its disk limit ends for good, after a warning", async () => {
  const { manager, engine, clock } = await startManager();
  await using _manager = manager;
  await using _disk = manager.watchDisk({ reserve: 0.05 });
  const seen: string[] = [];
  const end = new AbortController();
  const watching = (async () => {
    for await (const { type } of manager.watch(end.signal)) seen.push(type);
  })();
  const { id } = await manager.spawn(request({ diskBytes: 100n << 20n, restart: "always" }));
  const poll = async (usedBytes: number) => {
    engine.diskBytes.set(id, usedBytes);
    clock.advance(Math.max(DISK_POLL_MS, SLOW_INTERVAL_MS));
    await settle();
    return workloadState(manager.get(id), "");
  };
  assert.equal((await poll(50 << 20)).notice, "");
  assert.match((await poll(95 << 20)).notice, /its files take 95\.0 MiB, .* beyond 100\.0 MiB \(--disk\)/);
  assert.equal((await poll(50 << 20)).notice, "", "it has deleted some");
  const { status, reason } = await poll(101 << 20);
  assert.equal(status, "failed");
  assert.match(reason, /its files take 101\.0 MiB, more than its limit of 100\.0 MiB \(--disk\)/);
  assert.equal((await engine.get(id)).status, "no-task");
  end.abort();
  await watching;
  assert.deepEqual(seen, ["spawned", "disk-nearly-full", "failed"]);
});
