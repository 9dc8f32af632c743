import assert from "node:assert/strict";
import { FakeTime } from "../../tests/support/fake_time.ts";
import { sleep } from "./async.ts";
import { repeat, type RepeatOptions } from "./repeat.ts";

/** Repeats `work` for 1,000 ms. Returns when each run began, and the reported errors. */
async function runsOf(work: (signal: AbortSignal) => unknown, options: Partial<RepeatOptions> = {}) {
  using time = new FakeTime();
  const [stop, startMs] = [new AbortController(), Date.now()];
  const timesMs: number[] = [], errors: unknown[] = [];
  const loop = repeat(() => (timesMs.push(Date.now() - startMs), work(stop.signal)), {
    everyMs: 300,
    onError: (error) => errors.push(error),
    signal: stop.signal,
    ...options,
  });
  for (let step = 0; step < 10; step++) await time.tick(100);
  stop.abort();
  await loop;
  return { timesMs, errors };
}

Deno.test("a loop runs at once, unless it waits first", async () => {
  assert.deepEqual((await runsOf(() => {})).timesMs, [0, 300, 600, 900]);
  assert.deepEqual((await runsOf(() => {}, { waitsFirst: true })).timesMs, [300, 600, 900]);
});

Deno.test("a pause begins when the run has ended, and the error of a stopped run is not reported", async () => {
  assert.deepEqual(await runsOf((signal) => sleep(500, signal)), { timesMs: [0, 800], errors: [] });
});

Deno.test("a failed run is reported, and can be followed by another pause", async () => {
  let runs = 0;
  const everyMs = ({ hasFailed }: { hasFailed: boolean }) => hasFailed ? 100 : 600;
  const outcome = await runsOf(() => runs++ === 0 && Promise.reject("first"), { everyMs });
  assert.deepEqual(outcome, { timesMs: [0, 100, 700], errors: ["first"] });
});

Deno.test("without onError, a failed run ends the loop with its error, also while the loop is stopping", async () => {
  for (const isStopping of [false, true]) {
    const stop = new AbortController();
    let runs = 0;
    const work = () => {
      if (++runs < 2) return;
      if (isStopping) stop.abort();
      throw new Error("second");
    };
    await assert.rejects(repeat(work, { everyMs: 0, signal: stop.signal }), /second/);
    assert.equal(runs, 2);
  }
});
