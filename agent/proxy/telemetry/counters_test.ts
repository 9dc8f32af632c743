import assert from "node:assert/strict";
import { percentileMs, RequestCounters } from "./counters.ts";

Deno.test("requests are counted by workload, with percentiles of their durations", () => {
  const counters = new RequestCounters();
  for (let ms = 1; ms <= 1000; ms++) {
    counters.observe("a", ms % 100 === 0 ? 503 : 200, ms);
  }
  for (const durationMs of [0, 0.001, 1e12]) counters.observe("b", 404, durationMs);
  const [a, b] = counters.snapshot();
  assert.deepEqual([a.id, a.count, a.errors], ["a", 1000, 10]);
  for (const share of [0.01, 0.5, 0.95, 0.99, 1]) {
    const ms = percentileMs(a.durations, share);
    assert.ok(ms >= share * 1000 && ms <= share * 1250, `${share}: ${ms}`);
  }
  assert.deepEqual([b.count, b.errors], [3, 0]);
  assert.ok(percentileMs(b.durations, 0.5) < 0.01);
  assert.ok(percentileMs(b.durations, 1) > 1e6);
  assert.equal(percentileMs([], 0.5), 0);
  counters.retain(new Set(["b"]));
  assert.deepEqual(counters.snapshot(), [b]);
});
