import assert from "node:assert/strict";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { drain, request, settle, startManager } from "./testing.ts";

Deno.test("a restart on request starts a new process, whatever the restart policy", async () => {
  const { manager, engine, clock } = await startManager();
  await using _manager = manager;
  const workload = await manager.spawn(request({ name: "web", restart: "no" }));
  const before = (await engine.get(workload.id)).pid;
  await drain(clock, manager.restart("web"), { stepMs: 50 });
  const { pid, status } = await engine.get(workload.id);
  assert.deepEqual([status, pid === before, workload.phase], ["running", false, "running"]);
  assert.deepEqual([workload.record.generation, workload.record.restarts], [2, 1]);
  assert.equal(workload.record.isHeld, false);

  engine.failNext("restart", new RuntimeError("failed", "no space"));
  await assert.rejects(
    drain(clock, manager.restart("web"), { stepMs: 50 }),
    /Cannot restart workload ".*": no space/,
  );
  clock.advance(60_000);
  await settle();
  assert.equal(workload.phase, "running", "it is tried again");
});

Deno.test("a workload that has ended, and a job, cannot be restarted", async () => {
  const { manager, engine } = await startManager();
  await using _manager = manager;
  const { id } = await manager.spawn(request());
  engine.exit(id, 0);
  await settle();
  await assert.rejects(manager.restart(id), {
    code: "precondition",
    message: /it is completed; remove it .* spawn it again/,
  });
  const job = await manager.spawn(request({ restart: "no", job: { attached: true } }));
  await assert.rejects(manager.restart(job.id), { code: "precondition", message: /it is a job/ });
});

Deno.test("a workload that may belong to another node cannot be restarted", async () => {
  const { manager, engine } = await startManager();
  await using _manager = manager;
  const workload = await manager.spawn(request());
  const { pid } = await engine.get(workload.id);
  for (const moving of [{ takenFrom: "n2" }, { givenTo: "n2" }]) {
    const { record } = workload;
    workload.record = { ...record, ...moving };
    await assert.rejects(manager.restart(workload.id), { code: "precondition", message: /is being moved/ });
    workload.record = record;
  }
  assert.equal((await engine.get(workload.id)).pid, pid);
});

Deno.test("a workload runs on if a restart cannot end its process", async () => {
  const { manager, engine, clock } = await startManager();
  await using _manager = manager;
  const workload = await manager.spawn(request());
  engine.failNext("end", new RuntimeError("unavailable", "containerd does not answer"));
  await assert.rejects(drain(clock, manager.restart(workload.id), { stepMs: 50 }), /does not answer/);
  await settle();
  assert.deepEqual([workload.phase, workload.record.isHeld], ["running", false]);
});

const mounts = [{ type: "volume" as const, source: "pg", target: "/data" }];
const { signal } = new AbortController();

Deno.test("a suspended workload starts again whatever its restart policy is", async () => {
  const { manager, engine, clock } = await startManager();
  await using _manager = manager;
  const workload = await manager.spawn(request({ mounts, restart: "no" }));
  await manager.stopVolumeUsers(["pg"], "a test");
  clock.advance(600_000);
  await settle();
  assert.notEqual((await engine.get(workload.id)).status, "running");
  await manager.resumeUsers(["pg"]);
  clock.advance(0);
  await settle();
  assert.equal(workload.phase, "running");
  assert.deepEqual(await manager.awaitUsers(["pg"], signal), []);
  engine.exit(workload.id, 3);
  await settle();
  assert.deepEqual(await manager.awaitUsers(["pg"], signal), [`${workload.id} is failed: exit code 3`]);
});

Deno.test("a sleeping workload does not wake with the mounts from before a suspension", async () => {
  const { manager, engine, clock } = await startManager();
  await using _manager = manager;
  const workload = await manager.spawn(request({ mounts, sleepAfterMs: 60_000 }));
  clock.advance(60_000);
  await settle();
  const prepared = await engine.get(workload.id);
  assert.equal(prepared.status, "created");
  await manager.stopVolumeUsers(["pg"], "a test");
  await manager.resumeUsers(["pg"]);
  clock.advance(0);
  await settle();
  assert.equal(workload.phase, "running");
  assert.notEqual(workload.container?.pid, prepared.pid);
});

Deno.test("a job is not suspended, because it would run twice", async () => {
  const { manager } = await startManager();
  await using _manager = manager;
  const job = await manager.spawn(request({ mounts, ports: {}, restart: "no", job: {} }));
  await assert.rejects(manager.stopVolumeUsers(["pg"], "a test"), /it is a job, which must finish first/);
  assert.equal(job.phase, "running");
});

Deno.test("a stopped workload frees its memory, and stays stopped under the next agent", async () => {
  const first = await startManager();
  const { id } = await first.manager.spawn(request({ restart: "always" }));
  await drain(first.clock, first.manager.suspend(id), { stepMs: 50 });
  await first.manager[Symbol.asyncDispose]();
  const { manager, engine, clock } = await startManager({ engine: first.engine });
  await using _manager = manager;
  clock.advance(60_000);
  await settle();
  assert.deepEqual([manager.get(id).phase, manager.usage.memoryBytes], ["stopped", 0]);

  const other = await manager.spawn(request({ memory: manager.capacity.memoryBytes / 1_048_576 }));
  await assert.rejects(manager.resume(id), { code: "exhausted" });
  await drain(clock, manager.stop(other.id), { stepMs: 50 });
  await drain(clock, manager.resume(id), { stepMs: 50 });
  assert.deepEqual([(await engine.get(id)).status, manager.get(id).record.restarts], ["running", 0]);
});
