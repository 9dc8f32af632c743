import assert from "node:assert/strict";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import { workloadState } from "./convert.ts";
import { TEMPORARY_MS } from "../spec/limits.ts";
import { outcomeOf } from "../spec/restart_policy.ts";
import { drain, FakeClock, request, settle, startManager } from "./testing.ts";

Deno.test("rule 5c: the restart policy depends on exit code and consecutive failures", () => {
  const table = [
    [{ mode: "always" }, { exitCode: 0, failures: 1 }, undefined],
    [{ mode: "on-failure" }, { exitCode: 0, failures: 1 }, "completed"],
    [{ mode: "on-failure" }, { exitCode: 1, failures: 1_000 }, undefined],
    [{ mode: "on-failure" }, { failures: 1 }, undefined],
    [{ mode: "on-failure", maxRestarts: 2 }, { exitCode: 1, failures: 2 }, undefined],
    [{ mode: "on-failure", maxRestarts: 2 }, { exitCode: 1, failures: 3 }, "failed"],
    [{ mode: "no" }, { exitCode: 0, failures: 1 }, "completed"],
    [{ mode: "no" }, { exitCode: 1, failures: 1 }, "failed"],
    [{ mode: "no" }, { failures: 1 }, "failed"],
  ] as const;
  for (const [policy, run, outcome] of table) {
    assert.equal(outcomeOf(policy, run), outcome, JSON.stringify([policy, run]));
  }
});

Deno.test("a job that exits 0 completes and releases everything but its name and log", async () => {
  const { manager, engine, proxy, clock } = await startManager({ vcpus: 1 });
  await using _manager = manager;
  const { id, ended } = await manager.spawn(request({ cores: 1, name: "job" }));
  engine.exit(id, 0);
  await settle();
  const state = workloadState(manager.get("job"), "");
  assert.deepEqual([state.status, state.exitCode, state.reason], ["completed", 0, "exit code 0"]);
  assert.equal(ended.signal.aborted, true);
  assert.deepEqual(proxy.routes, []);
  assert.deepEqual([manager.usage.milliCpus, manager.usage.memoryBytes, manager.usage.workloads], [0, 0, 1]);
  assert.equal((await engine.get(id)).status, "no-task");
  assert.equal((await engine.findLog(id))?.id, id);
  await assert.rejects(manager.spawn(request({ cores: 1, name: "job" })), { code: "already-exists" });
  await manager.spawn(request({ cores: 1 }));
  clock.advance(600_000);
  await settle();
  assert.equal(manager.get("job").phase, "completed");
  await drain(clock, manager.stop("job"));
  assert.throws(() => manager.get("job"), { code: "not-found" });
});

Deno.test("a workload fails permanently after its last allowed restart", async () => {
  const { manager, engine, clock } = await startManager();
  await using _manager = manager;
  const [limited, once] = [
    await manager.spawn(request({ restart: "on-failure:1" })),
    await manager.spawn(request({ restart: "no" })),
  ];
  for (const { id } of [limited, once]) engine.exit(id, 3);
  await settle();
  assert.deepEqual([limited.phase, once.phase], ["backing-off", "failed"]);
  clock.advance(1_000);
  await settle();
  assert.equal(limited.phase, "running");
  engine.exit(limited.id, 4);
  await settle();
  assert.deepEqual([limited.phase, limited.record.exitCode], ["failed", 4]);
});

Deno.test("rule 5c: neither the next agent nor a reboot restarts a completed workload", async () => {
  const clock = new FakeClock();
  const engine = new MemoryEngine({ nowMs: () => clock.nowMs });
  const first = await startManager({ engine, clock });
  const { id } = await first.manager.spawn(request());
  const interrupted = await first.manager.spawn(request({ ports: {} }));
  engine.exit(id, 0);
  await settle();
  // containerd becomes unreachable before the outcome is stored.
  engine.failNext("setLabels", new RuntimeError("unavailable", "gone"));
  engine.exit(interrupted.id, 0);
  await settle();
  await first.manager[Symbol.asyncDispose]();
  const { manager } = await startManager({ engine, clock });
  await using _manager = manager;
  await settle();
  for (const each of [manager.get(id), manager.get(interrupted.id)]) {
    assert.deepEqual([each.phase, each.record.exitCode, each.ended.signal.aborted], ["completed", 0, true]);
  }
  clock.advance(600_000);
  await settle();
  assert.deepEqual((await engine.list()).map(({ status }) => status), ["no-task", "no-task"]);
});

Deno.test("a temporary job is removed a minute after its end, also by the next agent", async () => {
  const clock = new FakeClock();
  const engine = new MemoryEngine({ nowMs: () => clock.nowMs });
  const first = await startManager({ engine, clock });
  const { id } = await first.manager.spawn(request({ restart: "no", job: { temporary: true } }));
  engine.exit(id, 1);
  await settle();
  clock.advance(TEMPORARY_MS - 1);
  await first.manager[Symbol.asyncDispose]();
  const { manager } = await startManager({ engine, clock });
  await using _manager = manager;
  await settle();
  assert.equal(manager.get(id).phase, "failed");
  clock.advance(TEMPORARY_MS);
  await settle();
  assert.deepEqual(await engine.list(), []);
});
