import assert from "node:assert/strict";
import { WriteRate } from "./write_rate.ts";

Deno.test("a write rate is high for ten seconds after a fast interval, but not after one batch", () => {
  const rate = new WriteRate();
  const isHigh = (nowMs: number, mib: number) => rate.isHigh({ nowMs, writtenBytes: mib << 20 });
  assert.deepEqual([isHigh(500, 1_000), isHigh(510, 1_004), isHigh(1_000, 1_008)], [false, false, false]);
  assert.deepEqual([isHigh(1_500, 1_040), isHigh(11_000, 1_150), isHigh(11_500, 1_156)], [true, true, false]);
});
