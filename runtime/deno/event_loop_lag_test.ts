import assert from "node:assert/strict";
import { FakeTime } from "../../tests/support/fake_time.ts";
import { EventLoopLag, MAX_LAG_SAMPLES } from "./event_loop_lag.ts";

Deno.test("a blocked thread shows as lag", async () => {
  using time = new FakeTime();
  using lag = new EventLoopLag();
  await time.stall(3_500);
  assert.deepEqual(lag.take([1]), [3_000]);
});

Deno.test("rule 8: only the latest samples of the lag are kept", () => {
  using lag = new EventLoopLag();
  for (const lagMs of [9_000, 70, ...Array(MAX_LAG_SAMPLES - 1).fill(2)]) lag.record(lagMs);
  assert.deepEqual(lag.take([0.5, 1]), [2, 70]);
  assert.deepEqual(lag.take([0.5, 1]), [0, 0]);
});
