import assert from "node:assert/strict";
import { seededRandom } from "../../../../gossip/random.ts";
import { FORGET_MS, REPORT_MS, RESYNC_BACKOFF, SlowMirrors } from "./slow_mirrors.ts";

const MIRRORS = ["b", "c"];
const lag = (id: string, isSaturated = false) => ({ id, isSaturated });

Deno.test("a mirror is dropped if its link is saturated or it lags again and again", () => {
  const dropsAfter = (timesMs: number[], isSaturated = false) => {
    const slow = new SlowMirrors();
    for (const nowMs of timesMs) slow.observe([lag("c", isSaturated)], nowMs);
    return slow.dispensable(MIRRORS, { minCopies: 2, nowMs: timesMs.at(-1)! });
  };
  assert.deepEqual(dropsAfter([0], true), ["c"]);
  assert.deepEqual(dropsAfter([0, 3_000, 6_000]), ["c"]);
  assert.deepEqual(dropsAfter([0, 3_000]), []);
  assert.deepEqual(dropsAfter([0, 6_000, 12_000, 18_000]), []);
});

Deno.test("a slow mirror that is needed stays, and is reported for a while", () => {
  const slow = new SlowMirrors();
  slow.observe([lag("c", true)], 0);
  assert.deepEqual(slow.dispensable(MIRRORS, { minCopies: 3, nowMs: 0 }), []);
  assert.deepEqual(slow.dispensable(["c"], { minCopies: 1, nowMs: 0 }), []);
  const reported = (nowMs: number) => MIRRORS.filter((id) => slow.isSlow({ id, isInSync: true }, nowMs));
  assert.deepEqual([reported(REPORT_MS - 1), reported(REPORT_MS)], [["c"], []]);
});

Deno.test("the resync of a slow mirror backs off, up to a limit, and starts over after a quiet time", () => {
  const slow = new SlowMirrors();
  const copy = { id: "c", isInSync: false };
  let nowMs = 0;
  const waitSeconds = () => {
    const beganMs = nowMs;
    while (slow.isSlow(copy, nowMs)) nowMs += 1_000;
    return (nowMs - beganMs) / 1_000;
  };
  slow.resyncFailed("c", nowMs);
  assert.equal(waitSeconds(), 0, "the resync of another mirror is not delayed");
  const waits = Array.from({ length: 7 }, (_, turn) => {
    slow[turn % 2 === 0 ? "dropped" : "resyncFailed"]("c", nowMs);
    return waitSeconds();
  });
  assert.deepEqual(waits, [30, 60, 120, 240, 480, 600, 600]);
  slow.dropped("c", nowMs += FORGET_MS);
  assert.equal(waitSeconds(), RESYNC_BACKOFF.firstMs / 1_000);
  slow.dropped("c", nowMs);
  slow.hurry();
  assert.equal(waitSeconds(), 0);
});

Deno.test("whatever the probes find, the minimum holds, and a mirror that keeps up stays", () => {
  let drops = 0;
  for (let seed = 0; seed < 200; seed++) {
    const random = seededRandom(seed), slow = new SlowMirrors();
    const all = ["b", "c", "d"].slice(0, 1 + random.int(3)), minCopies = 1 + random.int(all.length + 1);
    let inSync = all;
    for (let nowMs = 0; nowMs < 600_000; nowMs += 500 + random.int(5_000)) {
      const lags = inSync.filter(() => random.int(4) === 0).map((id) => lag(id, random.int(3) === 0));
      slow.observe(lags, nowMs);
      const dropped = slow.dispensable(inSync, { minCopies, nowMs });
      for (const id of dropped) slow.dropped(id, nowMs);
      const kept = inSync.filter((id) => !dropped.includes(id));
      const fast = kept.filter((id) => !lags.some((each) => each.id === id && each.isSaturated));
      assert.ok(kept.length + 1 >= minCopies && (dropped.length === 0 || fast.length > 0), `seed ${seed}`);
      inSync = all.filter((id) => kept.includes(id) || !slow.isSlow({ id, isInSync: false }, nowMs));
      assert.ok(!dropped.some((id) => inSync.includes(id)), `seed ${seed}`);
      drops += dropped.length;
    }
  }
  assert.ok(drops > 0);
});
