import assert from "node:assert/strict";
import { FakeTime } from "../../tests/support/fake_time.ts";
import { sleep } from "./async.ts";
import { repeat, type RepeatOptions, untilTickMs } from "./repeat.ts";

/** Repeats `work` for 1,000 ms. Returns when each run began, and the reported errors. */
async function runsOf(work: (signal: AbortSignal) => unknown, options: RepeatOptions) {
  using time = new FakeTime();
  const timesMs: number[] = [], errors: unknown[] = [];
  const loop = repeat(({ signal }) => (timesMs.push(time.nowMs), work(signal)), {
    onError: (error) => errors.push(error),
    ...options,
  });
  await time.tick(1_000);
  await loop.stop();
  await time.tick(1_000);
  return { timesMs, errors };
}

Deno.test("a loop waits first, unless it starts now", async () => {
  assert.deepEqual((await runsOf(() => {}, { pauseMs: 300 })).timesMs, [300, 600, 900]);
  assert.deepEqual((await runsOf(() => {}, { pauseMs: 300, startsNow: true })).timesMs, [0, 300, 600, 900]);
});

Deno.test("a pause begins when the run has ended, and the error of a stopped run is not reported", async () => {
  const outcome = await runsOf((signal) => sleep(500, signal), { pauseMs: 300, startsNow: true });
  assert.deepEqual(outcome, { timesMs: [0, 800], errors: [] });
});

Deno.test("a slow run skips the ticks that it misses", async () => {
  assert.deepEqual((await runsOf((signal) => sleep(300, signal), { everyMs: 250 })).timesMs, [250, 750]);
});

Deno.test("a failed run is reported, and can be followed by another pause", async () => {
  let runs = 0;
  const pauseMs = ({ hasFailed }: { hasFailed: boolean }) => hasFailed ? 100 : 600;
  const outcome = await runsOf(() => runs++ === 0 && Promise.reject("first"), { pauseMs, startsNow: true });
  assert.deepEqual(outcome, { timesMs: [0, 100, 700], errors: ["first"] });
});

Deno.test("without onError, the error of a run is uncaught", async () => {
  const { promise, resolve } = Promise.withResolvers<unknown>();
  addEventListener("error", (event) => (event.preventDefault(), resolve(event.error)), { once: true });
  const error = new Error("a bug");
  using _loop = repeat(() => Promise.reject(error), { everyMs: 60_000, startsNow: true });
  assert.equal(await promise, error);
});

Deno.test("loops that begin at different times share their wake-ups", async () => {
  using time = new FakeTime();
  const times = new Set<number>();
  {
    using stack = new DisposableStack();
    for (const everyMs of [500, 1_000, 500]) {
      await time.tick(70);
      stack.use(repeat(() => times.add(time.nowMs), { everyMs }));
    }
    await time.tick(2_000);
  }
  await time.tick(2_000);
  assert.deepEqual([...times], [500, 1_000, 1_500, 2_000]);
});

Deno.test("a tick that comes slightly early is not repeated", () => {
  assert.deepEqual([400, 499.2, 500, 530].map((nowMs) => untilTickMs(500, nowMs)), [100, 501, 500, 470]);
});

Deno.test("a run learns how late it is", async () => {
  using time = new FakeTime();
  const lags: number[] = [];
  using _loop = repeat(({ lateMs }) => lags.push(lateMs), { everyMs: 500 });
  await time.stall(1_200);
  await time.tick(300);
  assert.deepEqual(lags, [700, 0]);
});

Deno.test("waking ends a pause, and any number of wake-ups during a run cause one more run", async () => {
  using time = new FakeTime();
  const timesMs: number[] = [];
  using loop = repeat(() => (timesMs.push(time.nowMs), sleep(100)), { pauseMs: 1_000 });
  for (let step = 0; step < 3; step++) {
    await time.tick(20);
    loop.wake();
  }
  await time.tick(1_200);
  assert.deepEqual(timesMs, [20, 120, 1_220]);
});

Deno.test("a signal stops a loop, which ends after its last run", async () => {
  using time = new FakeTime();
  const stop = new AbortController();
  const events: unknown[] = [];
  const options = { pauseMs: 10, startsNow: true, signal: stop.signal };
  const loop = repeat(({ signal }) => sleep(100).then(() => events.push(signal.reason)), options);
  const ended = loop.ended.then(() => events.push("ended"));
  stop.abort("stopping");
  loop.wake();
  await time.tick(1_000);
  await ended;
  await repeat(() => events.push("too late"), options).ended;
  assert.deepEqual(events, ["stopping", "ended"]);
});
