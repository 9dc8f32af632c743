import assert from "node:assert/strict";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { MAX_STANDBYS, STANDBY_MS } from "../spec/limits.ts";
import { SLEEPING_BYTES } from "./sleep/sleep_plan.ts";
import { drain, request, settle, startManager } from "./testing.ts";

const id = "00000000000a";
const NOTHING = { milliCpus: 0, memoryBytes: 0, workloads: 0 };
const DB = request({ name: "db", cores: 8, mounts: [{ type: "volume", source: "pg", target: "/data" }] });

Deno.test("a standby is no workload, and starts only after the one that it replaces", async () => {
  const { manager, engine, proxy, clock } = await startManager();
  await using _manager = manager;
  const old = await manager.spawn(DB);
  const [usage, routes] = [manager.usage, proxy.routes];
  assert.equal(await manager.standBy(DB, { id }), true);
  assert.equal(await manager.standBy(DB, { id }), true);
  await manager.syncRoutes();
  assert.deepEqual([manager.list(), proxy.routes], [[old], routes]);
  assert.deepEqual(manager.usage, {
    ...usage,
    memoryBytes: usage.memoryBytes + SLEEPING_BYTES,
    workloads: 2,
  });

  await assert.rejects(manager.spawn(DB, { id }), /Cannot admit the workload/);
  assert.deepEqual([engine.standbys.size, manager.usage], [0, usage]);

  await manager.standBy(DB, { id });
  await drain(clock, manager.stop(old.id));
  const next = await manager.spawn(DB, { id });
  clock.advance(STANDBY_MS);
  await settle();
  assert.deepEqual([engine.fromStandby, next.phase, manager.usage], [[id], "running", usage]);
});

Deno.test("a standby needs free memory, and its own does not count against its start", async () => {
  const { manager, engine, clock } = await startManager();
  await using _manager = manager;
  const whole = request({ memory: 8 * 1024 });
  const old = await manager.spawn(whole);
  assert.equal(await manager.standBy(whole, { id }), false);
  await drain(clock, manager.stop(old.id));
  assert.equal(await manager.standBy(whole, { id }), true);
  await manager.dryRun({ ...whole, workloadId: id });
  await manager.spawn(whole, { id });
  assert.deepEqual(engine.fromStandby, [id]);
  assert.equal(await manager.standBy(whole, { id }), false);
  assert.equal(manager.usage.memoryBytes, manager.capacity.memoryBytes);
});

Deno.test("rule 8: the number of standbys is limited, and they expire", async () => {
  const { manager, engine, clock } = await startManager();
  await using _manager = manager;
  const created = await Promise.all(
    Array.from({ length: MAX_STANDBYS + 1 }, (_, i) => manager.standBy(request(), { id: `a${i}` })),
  );
  assert.equal(created.indexOf(false), MAX_STANDBYS);
  clock.advance(STANDBY_MS - 1);
  await settle();
  assert.equal(engine.standbys.size, MAX_STANDBYS);
  clock.advance(1);
  await settle();
  assert.deepEqual([engine.standbys.size, manager.usage, clock.pending], [0, NOTHING, []]);
});

Deno.test("a standby gets no host privilege that the node does not allow", async () => {
  const { manager, engine } = await startManager({ refusesPrivileges: true });
  await using _manager = manager;
  assert.equal(await manager.standBy(request({ privileged: true }), { id }), false);
  assert.equal(engine.standbys.size, 0);
});

Deno.test("a standby that fails or is canceled releases its memory", async () => {
  const { manager, engine, clock } = await startManager();
  await using _manager = manager;
  engine.failNext("createStandby", new RuntimeError("exhausted", "Cannot create it: the disk is full"));
  assert.equal(await manager.standBy(request(), { id }), false);
  assert.equal(await manager.standBy(request(), { id, signal: AbortSignal.abort() }), false);
  assert.equal(await manager.standBy(request({ imageRef: "" }), { id }), false);
  assert.deepEqual([engine.standbys.size, manager.usage, clock.pending], [0, NOTHING, []]);
});

Deno.test("a standby is removed if its spawn fails or the agent stops", async () => {
  const { manager, engine, proxy, clock } = await startManager();
  await manager.standBy(request(), { id });
  proxy.takenPorts.add(8080);
  await assert.rejects(manager.spawn(request(), { id }), /address in use/);
  assert.deepEqual([engine.standbys.size, manager.usage], [0, NOTHING]);
  assert.equal(await manager.standBy(request(), { id }), true);
  await manager[Symbol.asyncDispose]();
  assert.deepEqual([engine.standbys.size, clock.pending], [0, []]);
  assert.equal(await manager.standBy(request(), { id }), false);
});

Deno.test("a spawn during the creation of its standby keeps its allocation", async () => {
  const { manager, engine } = await startManager();
  await using _manager = manager;
  const [, workload] = await Promise.all([manager.standBy(DB, { id }), manager.spawn(DB, { id })]);
  assert.deepEqual([workload.phase, engine.standbys.size, manager.usage.milliCpus], ["running", 0, 8000]);
});
