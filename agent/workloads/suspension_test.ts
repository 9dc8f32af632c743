import assert from "node:assert/strict";
import { request, settle, startManager } from "./testing.ts";

const mounts = [{ type: "volume", source: "pg", target: "/data" }];
const { signal } = new AbortController();

Deno.test("a suspended workload starts again whatever its restart policy is", async () => {
  const { manager, engine, clock } = await startManager();
  await using _manager = manager;
  const workload = await manager.spawn(request({ mounts, restart: "no" }));
  await manager.suspendUsers(["pg"], "a test");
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
  await manager.suspendUsers(["pg"], "a test");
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
  await assert.rejects(manager.suspendUsers(["pg"], "a test"), /it is a job, which must end first/);
  assert.equal(job.phase, "running");
});
