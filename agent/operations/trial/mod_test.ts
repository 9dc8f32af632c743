import assert from "node:assert/strict";
import { sleep } from "../../../runtime/lib/async.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { ContainerTrial, REUSE_MS, TRIAL_TIMEOUT_MS } from "./mod.ts";

class Engine {
  trials = 0;
  takesMs = 1_000;
  error?: Error;

  async tryContainer(signal: AbortSignal): Promise<void> {
    this.trials++;
    await sleep(this.takesMs, signal);
    if (this.error) throw this.error;
  }
}

Deno.test("many questions start one trial container, and time alone starts none", async () => {
  using time = new FakeTime();
  const engine = new Engine();
  await using trial = new ContainerTrial(engine, silentLog);
  const ask = () => time.run(Promise.all(Array.from({ length: 100 }, () => trial.failure())));
  await ask();
  await ask();
  await time.run(sleep(10 * REUSE_MS.success));
  assert.equal(engine.trials, 1);

  engine.error = new RuntimeError("failed", "overlay is unknown");
  assert.match((await ask())[99]!, /^a test container does not run \(overlay is unknown\); fix/);
  engine.error = undefined;
  assert.notEqual((await ask())[0], undefined);
  await time.run(sleep(REUSE_MS.failure));
  assert.equal((await ask())[0], undefined);
  assert.equal(engine.trials, 3);
});

Deno.test("a slow or full node is not broken, and a late failure is not lost", async () => {
  using time = new FakeTime();
  for (
    const traits of [
      { takesMs: 2 * TRIAL_TIMEOUT_MS },
      { error: new RuntimeError("timeout", "containerd does not answer") },
      { error: new Error("mkdir: no space left on device") },
    ]
  ) {
    await using trial = new ContainerTrial(Object.assign(new Engine(), traits), silentLog);
    assert.equal(await time.run(trial.failure()), undefined);
  }

  const engine = Object.assign(new Engine(), { takesMs: 30_000, error: new Error("no shim") });
  await using trial = new ContainerTrial(engine, silentLog);
  assert.equal(await time.run(trial.failure({ waitMs: 5_000 })), undefined);
  await time.run(sleep(10 * REUSE_MS.success));
  assert.match((await time.run(trial.failure({ waitMs: 5_000 })))!, /no shim/);
});
