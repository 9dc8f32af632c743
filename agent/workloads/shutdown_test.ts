import assert from "node:assert/strict";
import { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import type { DependencyLookup } from "./boot_order.ts";
import { encodeState } from "./labels.ts";
import { drain, FakeClock, request, settle, startManager } from "./testing.ts";

const dependenciesOf: DependencyLookup = ({ service }) =>
  service === "web" ? [{ service: "db", condition: "started" }] : [];

function replica(service: string, { application = "shop", stopGraceMs = 10_000 } = {}) {
  const slotId = `${application}.${service}/1`;
  return request({ ports: {}, stopGraceMs, replica: { application, service, slot: 1, slotId } });
}

function machine() {
  const clock = new FakeClock();
  return { clock, engine: new MemoryEngine({ nowMs: () => clock.nowMs }) };
}

/** Lets a second pass. */
async function pass(clock: FakeClock): Promise<void> {
  for (let i = 0; i < 10; i++) {
    clock.advance(100);
    await settle();
  }
}

Deno.test("a replica with dependencies reports its exit before its container is removed", async () => {
  const { engine, clock } = machine();
  await using manager = (await startManager({ engine, clock, dependenciesOf })).manager;
  const workloads = [await manager.spawn(replica("web")), await manager.spawn(replica("db"))];
  const [exit, removal] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
  const remove = engine.remove.bind(engine);
  engine.remove = async (id, options) => {
    await exit.promise;
    await remove(id, options);
    await removal.promise;
  };
  const stops = Promise.all(workloads.map(({ id }) => manager.stop(id)));
  await pass(clock);
  const beforeExit = workloads.map(({ reasonCode }) => reasonCode);
  exit.resolve();
  await pass(clock);
  const afterExit = workloads.map(({ reasonCode }) => reasonCode);
  removal.resolve();
  await drain(clock, stops);
  assert.deepEqual([beforeExit, afterExit], [[undefined, undefined], ["removing-container", undefined]]);
});

Deno.test("a shutdown stops a service only after those that depend on it", async () => {
  const { engine, clock } = machine();
  await using manager = (await startManager({ engine, clock, dependenciesOf })).manager;
  const db = await manager.spawn(replica("db", { stopGraceMs: 60_000 }));
  const other = await manager.spawn(replica("db", { application: "blog" }));
  const web = await manager.spawn(replica("web"));
  const graces = new Map<string, number>();
  const webEnds = Promise.withResolvers<void>();
  const end = engine.end.bind(engine);
  engine.end = async (id, options) => {
    graces.set(id, options.graceMs);
    if (id === web.id) await webEnds.promise;
    await end(id, options);
  };
  const shutdown = manager.shutDown();
  await pass(clock);
  assert.deepEqual(new Set(graces.keys()), new Set([web.id, other.id]));
  assert.deepEqual([db.phase, web.reason], ["running", "its node is shutting down"]);
  webEnds.resolve();
  await drain(clock, shutdown, { stepMs: 100 });
  assert.equal(graces.get(db.id), 60_000);
  await pass(clock);
  assert.deepEqual((await engine.list()).map(({ status }) => status), ["no-task", "no-task", "no-task"]);
});

Deno.test("nothing starts on a node that shuts down", async () => {
  const { engine, clock } = machine();
  await using manager = (await startManager({ engine, clock })).manager;
  const { id } = await manager.spawn(request({ ports: {} }));
  const shutdown = manager.shutDown();
  engine.exit(id, 1);
  await drain(clock, shutdown);
  await assert.rejects(manager.spawn(request()), /the node is shutting down/);
  await assert.rejects(manager.dryRun(request()), /the node is shutting down/);
  await assert.rejects(manager.restart(id), /its node is shutting down/);
  await pass(clock);
  assert.deepEqual((await engine.list()).map(({ status }) => status), ["no-task"]);
});

Deno.test("a reboot neither completes a workload nor uses up its restarts", async () => {
  const { engine, clock } = machine();
  let { manager } = await startManager({ engine, clock });
  const service = await manager.spawn(request({ ports: {}, restart: "on-failure:1" }));
  const job = await manager.spawn(request({ ports: {}, restart: "no", job: {} }));
  for (let boots = 0; boots < 3; boots++) {
    await drain(clock, manager.shutDown());
    await manager[Symbol.asyncDispose]();
    ({ manager } = await startManager({ engine, clock }));
    await pass(clock);
  }
  await using _manager = manager;
  const { phase, record } = manager.get(service.id);
  assert.deepEqual([phase, record.restarts, record.generation], ["running", 0, 4]);
  const ended = manager.get(job.id);
  assert.deepEqual([ended.phase, ended.reason], ["failed", "interrupted, for example by a reboot"]);
});

/** Starts a manager after a power failure that has interrupted the services "web" and "db". */
async function boot(
  lookup: DependencyLookup,
  { isDbBroken = false, areAppsOpen = (): boolean => true } = {},
) {
  const { engine, clock } = machine();
  const first = await startManager({ engine, clock });
  const ids = [(await first.manager.spawn(replica("web"))).id, (await first.manager.spawn(replica("db"))).id];
  await first.manager[Symbol.asyncDispose]();
  for (const id of ids) engine.loseTask(id);
  const dbStarts = Promise.withResolvers<void>();
  const restart = engine.restart.bind(engine);
  engine.restart = async (id, options) => {
    if (id === ids[1]) await dbStarts.promise;
    if (id === ids[1] && isDbBroken) throw new Error("exec format error");
    return await restart(id, options);
  };
  const { manager } = await startManager({ engine, clock, dependenciesOf: lookup, areAppsOpen });
  const [web, db] = ids.map((id) => manager.get(id));
  await pass(clock);
  return { manager, engine, clock, web, db, startDb: dbStarts.resolve };
}

Deno.test("after a boot a service waits for the condition of its dependency", async () => {
  for (const condition of ["started", "completed"] as const) {
    const { manager, engine, clock, web, db, startDb } = await boot(({ service }) =>
      service === "web" ? [{ service: "db", condition }] : []
    );
    await using _manager = manager;
    assert.deepEqual([web.phase, web.reason], ["backing-off", `it waits until "db" is ${condition}`]);
    startDb();
    await pass(clock);
    assert.equal(web.phase, condition === "started" ? "running" : "backing-off");
    engine.exit(db.id, 0);
    await pass(clock);
    assert.equal(web.phase, "running");
  }
});

Deno.test("after a boot a service does not wait for a dependency that cannot start", async () => {
  const { manager, clock, web, db, startDb } = await boot(dependenciesOf, { isDbBroken: true });
  await using _manager = manager;
  startDb();
  await pass(clock);
  assert.deepEqual([web.phase, db.phase], ["running", "backing-off"]);
});

Deno.test("after a boot replicas wait until their dependencies are known", async () => {
  let isKnown = false;
  const { manager, clock, web, startDb } = await boot(() => [], { areAppsOpen: () => isKnown });
  await using _manager = manager;
  startDb();
  assert.equal(web.phase, "backing-off");
  isKnown = true;
  await pass(clock);
  assert.equal(web.phase, "running");
});

Deno.test("after a boot only the workloads in private networks wait until these are ready", async () => {
  const { engine, clock } = machine();
  const first = (await startManager({ engine, clock })).manager;
  const plain = await first.spawn(request({ ports: {} }));
  const member = await first.spawn(request({ ports: {}, networks: ["shop"] }));
  const sidecar = await first.spawn(request({ ports: {}, networkMode: `container:${member.id}` }));
  const held = await first.spawn(request({ ports: {}, networks: ["shop"] }));
  await first[Symbol.asyncDispose]();
  await engine.setLabels(held.id, encodeState({ ...held.record, isHeld: true }));
  const ids = [plain, member, sidecar, held].map(({ id }) => id);
  for (const id of ids) engine.loseTask(id);
  let isReady = false;
  await using manager = (await startManager({ engine, clock, areNetworksReady: () => isReady })).manager;
  const all = ids.map((id) => manager.get(id));
  await pass(clock);
  assert.deepEqual(all.map(({ phase }) => phase), ["running", "backing-off", "backing-off", "backing-off"]);
  isReady = true;
  await pass(clock);
  for (const { phase, record } of all) assert.deepEqual([phase, record.failures], ["running", 0]);
});
