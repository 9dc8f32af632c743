import assert from "node:assert/strict";
import { DiskGuard, PATIENCE_MS } from "./disk_guard.ts";

/** A guard of a disk of size 100. */
function guardOf(reserve = 5) {
  const guard = new DiskGuard(() => reserve);
  const measuring = new Set<string>();
  return {
    urgency(free: number, id: string) {
      guard.observe({ free, total: 100 }, { nowMs: 0, workloads: new Map([[id, true]]) });
      return guard.urgency(id);
    },
    /** Measures workloads with these sizes; the measurement of those with null does not end yet. Returns those to stop. */
    judge(nowMs: number, free: number, uses: Record<string, number | null>): string[] {
      guard.observe(
        { free, total: 100 },
        { nowMs, workloads: new Map(Object.keys(uses).map((id) => [id, true])) },
      );
      for (const [id, used] of Object.entries(uses)) {
        if (!measuring.delete(id)) guard.begin(id);
        if (used === null) measuring.add(id);
        else guard.finish(id, used);
      }
      return guard.judge();
    },
  };
}

Deno.test("the workload that takes the last space of a disk is stopped, not the largest", () => {
  const { judge } = guardOf();
  assert.deepEqual(judge(0, 20, { db: 40, web: 1 }), []);
  assert.deepEqual(judge(1_000, 6, { db: 41, web: 14 }), [], "enough is free");
  assert.deepEqual(judge(2_000, 4, { db: 41.5, web: 15.5 }), ["web"]);
  // The stopped workload keeps its files, so the others may use half of the rest.
  assert.deepEqual(judge(3_000, 3, { db: 42.5 }), []);
  assert.deepEqual(judge(4_000, 1.9, { db: 43.6 }), ["db"]);
});

Deno.test("many workloads that fill a disk together are stopped together", () => {
  const { judge } = guardOf();
  const hogs = (used: number) => Object.fromEntries([..."abcdef"].map((id) => [id, used]));
  judge(0, 10, { db: 40, ...hogs(0) });
  assert.deepEqual(judge(1_000, 3.9, { db: 40.1, ...hogs(1) }), [..."abcdef"]);
});

Deno.test("a workload that grows slowly is stopped only when no space is left", () => {
  const { judge } = guardOf();
  judge(0, 4.9, { db: 40 });
  assert.deepEqual(judge(60_000, 4.8, { db: 40.1 }), []);
  assert.deepEqual(judge(3_000_000, 0.4, { db: 44.5 }), ["db"]);
});

Deno.test("no workload is stopped for files of other programs, or at the agent's start", () => {
  const { judge } = guardOf();
  assert.deepEqual(judge(0, 1, { db: 40 }), []);
  assert.deepEqual(judge(1_000, 0.5, { db: 40.01 }), []);
  const disabled = guardOf(0);
  disabled.judge(0, 10, {});
  assert.deepEqual(disabled.judge(1_000, 0, { web: 10 }), []);
});

Deno.test("a workload is not stopped for a few blocks on a disk that another program has filled", () => {
  for (const firstFree of [20, 0.001]) {
    const { judge } = guardOf();
    judge(0, firstFree, { db: 40 });
    assert.deepEqual(judge(1_000, 0.000_01, { db: 40 }), []);
    assert.deepEqual(judge(2_000, 0, { db: 40.000_01, small: 0.000_01 }), []);
    assert.deepEqual(judge(3_000, 0, { db: 40.000_02, small: 0.000_1 }), []);
  }
});

Deno.test("a workload that fills a disk in small steps, or the rest of it quickly, is stopped", () => {
  const slow = guardOf();
  const found = Array.from({ length: 500 }, (_, i) => slow.judge(i * 60_000, 5 - i / 100, { db: i / 100 }));
  assert.equal(found.flat()[0], "db");
  const { judge } = guardOf();
  judge(0, 90, { hog: 0 });
  assert.deepEqual(judge(1_000, 2, { hog: 0 }), []);
  assert.deepEqual(judge(2_000, 1, { hog: 1 }), ["hog"]);
});

Deno.test("a workload is not stopped for files that it had before its first measurement", () => {
  const { judge } = guardOf();
  judge(0, 4, { web: 1 });
  assert.deepEqual(judge(1_000, 3, { web: 1, db: 40 }), [], "another program writes while db starts");
  assert.deepEqual(judge(61_000, 2, { web: 1, db: 41 }), ["db"]);
});

Deno.test("a workload that fills the disk before its first measurement is stopped, also the next", () => {
  const { judge } = guardOf();
  judge(0, 20, { web: 1 });
  assert.deepEqual(judge(1_000, 0, { web: 2, hog: 19 }), ["hog"]);
  judge(2_000, 1, { web: 2 });
  assert.deepEqual(judge(3_000, 0, { web: 2, next: 1 }), ["next"], "it took the space that was held");
});

Deno.test("a workload whose measurement takes long delays no decision, and is judged by its rate", () => {
  const start = () => {
    const { judge } = guardOf();
    judge(0, 50, { many: 0, hog: 0 });
    judge(10_000, 40, { many: 10, hog: 0 });
    return judge;
  };
  assert.deepEqual(start()(11_000, 4, { many: null, hog: 36 }), ["hog"]);
  const steady = start();
  assert.deepEqual(steady(46_000, 4, { many: null, hog: 0 }), []);
  assert.deepEqual(steady(46_000 + PATIENCE_MS, 2, { many: null, hog: 0 }), ["many"]);
  // Another program has taken the space, much faster or much later.
  for (const nowMs of [11_000, 1_000_000]) {
    const judge = start();
    judge(nowMs, 4, { many: null, hog: 0 });
    assert.deepEqual(judge(nowMs + PATIENCE_MS, 2, { many: null, hog: 0 }), []);
  }
});

Deno.test("a workload is measured when free space shrinks, also after space was freed", () => {
  const { judge, urgency } = guardOf();
  judge(0, 50, { a: 1 });
  assert.deepEqual([49, 43, 4].map((free) => urgency(free, "a")), [undefined, "soon", "now"]);
  judge(0, 1, { a: 1 });
  assert.deepEqual([1, 50, 4].map((free) => urgency(free, "a")), [undefined, undefined, "now"]);
});
