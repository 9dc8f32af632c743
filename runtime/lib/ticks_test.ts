import assert from "node:assert/strict";
import { FakeTime } from "../../tests/support/fake_time.ts";
import { everyTick, nextTick, untilTickMs } from "./ticks.ts";

Deno.test("polls that begin at different times share their wake-ups", async () => {
  using time = new FakeTime();
  const times = new Set<number>(), closing = new AbortController();
  {
    using stack = new DisposableStack();
    for (const intervalMs of [500, 1_000, 500]) {
      await time.tick(70);
      stack.use(everyTick(intervalMs, () => times.add(time.nowMs)));
    }
    void nextTick(2_000, closing.signal).then(() => times.add(time.nowMs));
    await time.tick(2_000);
  }
  await time.tick(2_000);
  assert.deepEqual([...times], [500, 1_000, 1_500, 2_000]);
  closing.abort();
  assert.equal(await nextTick(2_000, closing.signal), false);
});

Deno.test("a tick that comes slightly early is not repeated", () => {
  assert.deepEqual([400, 499.2, 500, 530].map((nowMs) => untilTickMs(500, nowMs)), [100, 501, 500, 470]);
});
