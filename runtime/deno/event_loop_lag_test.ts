import assert from "node:assert/strict";
import { until } from "../../tests/support/until.ts";
import { EventLoopLag, MAX_LAG_SAMPLES } from "./event_loop_lag.ts";

Deno.test("a blocked thread shows as lag", async () => {
  let nowMs = 0;
  using lag = new EventLoopLag(() => nowMs);
  nowMs += 3_500;
  let worstMs = 0;
  await until("the timer fires", () => (worstMs = lag.take([1])[0]) > 0);
  assert.equal(worstMs, 3_000);
});

Deno.test("rule 8: only the latest samples of the lag are kept", () => {
  let nowMs = 0;
  using lag = new EventLoopLag(() => nowMs);
  for (const lagMs of [9_000, 70, ...Array(MAX_LAG_SAMPLES - 1).fill(2)]) {
    nowMs += 500 + lagMs;
    lag.sample();
  }
  assert.deepEqual(lag.take([0.5, 1]), [2, 70]);
  assert.deepEqual(lag.take([0.5, 1]), [0, 0]);
});
