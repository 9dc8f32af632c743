import assert from "node:assert/strict";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { ownThread, setReplyTimeout, starvedMsOf, watchStarvation } from "./reply_timeout.ts";

Deno.test("a worker times out only by the time in which it could have replied", async () => {
  using time = new FakeTime();
  const endsMs = new Map<number, number>();
  for (const starvedShare of [0, 0.9]) {
    const starvedMs = () => 70_000 + starvedShare * time.nowMs;
    setReplyTimeout(() => endsMs.set(starvedShare, time.nowMs), { timeoutMs: 15_000, starvedMs });
  }
  await time.tick(200_000);
  assert.deepEqual([...endsMs], [[0, 15_000], [0.9, 141_000]]);
});

Deno.test("a stall of the main thread does not count against a worker", async () => {
  using time = new FakeTime();
  let isOver = false;
  const cancel = setReplyTimeout(() => isOver = true, { timeoutMs: 15_000, starvedMs: () => 0 });
  await time.stall(60_000);
  cancel();
  assert.equal(isOver, false);
});

Deno.test("the waiting time of a thread is read from the kernel, and is zero after its end", () => {
  assert.match(ownThread()!, /^\/proc\/\d+\/task\/\d+$/);
  assert.ok(starvedMsOf(ownThread()) >= 0);
  assert.equal(starvedMsOf("/proc/self/task/0"), 0);
});

Deno.test("of several threads, only the longest new wait counts", () => {
  using stack = new DisposableStack();
  const dir = stack.adopt(Deno.makeTempDirSync(), (path) => Deno.removeSync(path, { recursive: true }));
  const setWaits = (waitsMs: number[]) => {
    for (const [thread, ms] of waitsMs.entries()) {
      Deno.mkdirSync(`${dir}/${thread}`, { recursive: true });
      Deno.writeTextFileSync(`${dir}/${thread}/schedstat`, `0 ${ms * 1e6} 0\n`);
    }
  };
  setWaits([70_000, 0]);
  const starvedMs = watchStarvation(dir);
  setWaits([70_500, 600, 900]);
  assert.equal(starvedMs(), 900);
});
