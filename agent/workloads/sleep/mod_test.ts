import assert from "node:assert/strict";
import { cannot } from "../../../runtime/lib/errors.ts";
import { HELD_LABELS } from "../labels.ts";
import { drain, request, settle, startManager } from "../testing.ts";
import { msUntilSleep, SLEEPING_BYTES } from "./sleep_plan.ts";
import { PREPARE_AGAIN_MS } from "./mod.ts";

const SLEEP_AFTER_MS = 60_000;
const ADDRESS = "192.168.127.2";

/** Starts a manager with a workload that sleeps after a minute. */
async function withWorkload(fields: { milliCpus?: number; networks?: string[] } = {}) {
  const given = await startManager();
  const workload = await given.manager.spawn(
    request({ sleepAfterMs: SLEEP_AFTER_MS, milliCpus: 1000, ...fields }),
  );
  const events: string[] = [];
  const closing = new AbortController();
  const watching = (async () => {
    for await (const { type } of given.manager.watch(closing.signal)) events.push(type);
  })();
  const { manager, clock } = given;
  return {
    ...given,
    workload,
    events,
    async pass(ms: number) {
      clock.advance(ms);
      await settle();
    },
    async [Symbol.asyncDispose]() {
      closing.abort();
      await watching;
      await manager[Symbol.asyncDispose]();
    },
  };
}

Deno.test("a workload sleeps after the time since its last use, its start and its last session", () => {
  const idle = { inUse: 0, idleMs: Infinity };
  const usage = { sleepAfterMs: 100, use: idle, sessions: 0, awakeMs: 100 };
  assert.equal(msUntilSleep(usage), 0);
  assert.equal(msUntilSleep({ ...usage, awakeMs: 70 }), 30);
  assert.equal(msUntilSleep({ ...usage, use: { inUse: 0, idleMs: 10 } }), 90);
  assert.equal(msUntilSleep({ ...usage, use: { inUse: 1, idleMs: 500 } }), 100);
  assert.equal(msUntilSleep({ ...usage, sessions: 1 }), 100);
});

Deno.test("an unused workload sleeps without CPU and memory, keeps its route, and wakes for a request", async () => {
  await using test = await withWorkload();
  const { manager, engine, proxy, workload, events } = test;
  proxy.sleeping.uses.set(ADDRESS, { inUse: 1, idleMs: 0 });
  await test.pass(SLEEP_AFTER_MS);
  assert.equal(workload.phase, "running");
  proxy.sleeping.uses.set(ADDRESS, { inUse: 0, idleMs: 20_000 });
  await test.pass(SLEEP_AFTER_MS);
  assert.equal(workload.phase, "running");
  proxy.sleeping.uses.clear();
  await test.pass(40_000);
  assert.equal(workload.phase, "sleeping");
  const { status, pid } = await engine.get(workload.id);
  assert.equal(status, "created");
  assert.deepEqual(manager.usage, { milliCpus: 0, memoryBytes: SLEEPING_BYTES, workloads: 1, addresses: 1 });
  assert.equal(proxy.routes.length, 1);

  const requested = proxy.sleeping.held.get(ADDRESS)!;
  requested();
  requested(); // by another worker of the proxy
  await settle();
  assert.equal(workload.phase, "running");
  assert.equal((await engine.get(workload.id)).pid, pid);
  assert.equal(workload.record.generation, 2);
  assert.equal(manager.usage.milliCpus, 1000);
  assert.deepEqual(proxy.sleeping.outcomes, [`to ${ADDRESS}`]);
  assert.deepEqual(events, ["sleeping", "woken"]);
});

Deno.test("connections that bypass the proxy keep a workload awake until the last moment, and wake it", async () => {
  await using test = await withWorkload({ networks: ["shop"] });
  const { sleepGates, workload } = test;
  for (const use of [{ inUse: 1, idleMs: Infinity }, { inUse: 0, idleMs: 0 }]) {
    sleepGates.uses.set(ADDRESS, use);
    await test.pass(SLEEP_AFTER_MS);
  }
  sleepGates.uses.clear();
  const checked = test.pass(SLEEP_AFTER_MS);
  sleepGates.uses.set(ADDRESS, { inUse: 1, idleMs: 0 }); // between the check and the hold
  await checked;
  assert.deepEqual([test.events, sleepGates.outcomes], [[], [`to ${ADDRESS}`]]);
  sleepGates.uses.clear();
  await test.pass(SLEEP_AFTER_MS);
  sleepGates.held.get(ADDRESS)!();
  await settle();
  assert.deepEqual([test.events, sleepGates.held.size], [["sleeping", "woken"], 0]);
  await test.pass(SLEEP_AFTER_MS);
  assert.equal(workload.phase, "sleeping");
  const next = await startManager({ engine: test.engine });
  await using _manager = next.manager;
  assert.deepEqual([...next.sleepGates.held.keys()], [ADDRESS]);
});

Deno.test("a workload stays asleep with a reason until its node has capacity", async () => {
  await using test = await withWorkload({ milliCpus: 8000 });
  const { manager, clock, proxy, workload, events } = test;
  await test.pass(SLEEP_AFTER_MS);
  const other = await manager.spawn(request({ cores: 1, ports: { 81: 80 } }));
  for (let i = 0; i < 2; i++) {
    proxy.sleeping.held.get(ADDRESS)!();
    await settle();
  }
  assert.match(
    proxy.sleeping.outcomes[0],
    /^the workload is asleep, and it cannot wake: 8 vCPUs are requested, and 7 of 8/,
  );
  assert.equal(proxy.sleeping.outcomes.length, 2);
  assert.equal(workload.phase, "sleeping");
  await assert.rejects(manager.keepAwake(workload.id), /8 vCPUs are requested/);
  await assert.rejects(manager.restart(workload.id), /8 vCPUs are requested/);
  assert.equal(workload.phase, "sleeping");
  await test.pass(SLEEP_AFTER_MS);
  assert.match(workload.reason, /^it cannot wake/);
  await drain(clock, manager.stop(other.id));
  await test.pass(SLEEP_AFTER_MS);
  assert.match(workload.reason, /^no requests/);
  using _session = await manager.keepAwake(workload.id);
  assert.equal(workload.phase, "running");
  await test.pass(SLEEP_AFTER_MS);
  assert.equal(workload.phase, "running", "a session keeps it awake");
  assert.deepEqual(events, ["sleeping", "spawned", "wake-failed", "stopped", "woken"]);
});

Deno.test("sessions of workloads that never sleep do not wait for other operations", async () => {
  const { manager, engine } = await startManager();
  const { id } = await manager.spawn(request());
  const paused = Promise.withResolvers<void>(), over = Promise.withResolvers<void>();
  const pause = manager.whilePaused(id, () => {
    paused.resolve();
    return over.promise;
  });
  await paused.promise;
  using _session = await manager.keepAwake(id);
  assert.equal((await engine.get(id)).status, "paused");
  over.resolve();
  await pause;
  await manager[Symbol.asyncDispose]();
});

Deno.test("a request that arrives while a workload falls asleep is served", async () => {
  await using test = await withWorkload();
  const { engine, proxy, workload } = test;
  const { sleeping } = proxy;
  const hold = sleeping.hold.bind(sleeping);
  sleeping.hold = async (address, onRequest) => ({ ...await hold(address, onRequest), inUse: 1 });
  await test.pass(SLEEP_AFTER_MS);
  assert.deepEqual(sleeping.outcomes, [`to ${ADDRESS}`]);
  sleeping.hold = async (address, onRequest) => {
    const use = await hold(address, onRequest);
    onRequest();
    return use;
  };
  await test.pass(SLEEP_AFTER_MS);
  assert.equal(workload.phase, "running");
  assert.equal((await engine.get(workload.id)).status, "running");
  assert.equal(workload.record.generation, 2);
});

Deno.test("rule 8: few workloads prepare their next start at a time, and a request does not wait for that", async () => {
  await using test = await withWorkload();
  const { manager, engine, proxy } = test;
  const ids = [test.workload.id];
  for (const port of [81, 82, 83]) {
    const { id } = await manager.spawn(request({ sleepAfterMs: SLEEP_AFTER_MS, ports: { [port]: 80 } }));
    ids.push(id);
  }
  const entered: string[] = [];
  const finished = Promise.withResolvers<void>();
  engine.onStep = (id, step) => {
    if (step !== "starting" || entered.length === 2) return;
    entered.push(id);
    return finished.promise;
  };
  await test.pass(SLEEP_AFTER_MS);
  assert.equal(entered.length, 2);
  const [waiting, other] = ids.filter((id) => !entered.includes(id));
  const { address } = manager.get(waiting).container!;
  proxy.sleeping.held.get(address!)!();
  await settle();
  assert.equal(manager.get(waiting).phase, "running");
  assert.equal((await engine.get(other)).status, "no-task");
  finished.resolve();
  await settle();
  assert.equal((await engine.get(other)).status, "created");
});

Deno.test("rule 8: few workloads fall asleep or wake at a time, in the order of requests", async () => {
  const { manager, engine, proxy, clock } = await startManager();
  await using _manager = manager;
  const steps: string[] = [];
  let gate = Promise.withResolvers<void>();
  const { end, start } = engine;
  engine.end = async (...args) => {
    steps.push(`end ${args[0]}`);
    await gate.promise;
    return await end.apply(engine, args);
  };
  engine.start = async (...args) => {
    steps.push(`start ${args[0]}`);
    await gate.promise;
    return await start.apply(engine, args);
  };
  const ids: string[] = [];
  for (let i = 0; i < 18; i++) {
    ids.push((await manager.spawn(request({ sleepAfterMs: SLEEP_AFTER_MS, milliCpus: 100, memory: 64 }))).id);
  }
  const asleep = () => manager.list().filter(({ phase }) => phase === "sleeping").length;
  clock.advance(SLEEP_AFTER_MS);
  await settle();
  assert.deepEqual([steps.length, asleep()], [16, 16], "the others stay awake until their turn");
  gate.resolve();
  await settle();
  await settle();
  assert.equal(asleep(), ids.length);

  gate = Promise.withResolvers();
  steps.length = 0;
  const requested = ids.toReversed();
  for (const id of requested) proxy.sleeping.held.get(manager.get(id).container!.address!)!();
  await settle();
  assert.equal(steps.length, 8);
  gate.resolve();
  await settle();
  await settle();
  assert.deepEqual(steps, requested.map((id) => `start ${id}`));
  assert.equal(asleep(), 0);
});

Deno.test("no workload falls asleep while requests wait for their turn to wake others", async () => {
  const { manager, engine, proxy, clock } = await startManager();
  await using _manager = manager;
  const spawn = () => manager.spawn(request({ sleepAfterMs: SLEEP_AFTER_MS, milliCpus: 100, memory: 64 }));
  const wanted = [];
  for (let i = 0; i < 9; i++) wanted.push(await spawn());
  clock.advance(SLEEP_AFTER_MS);
  await settle();
  const idle = await spawn();
  const gate = Promise.withResolvers<void>();
  const { start } = engine;
  engine.start = (...args) => gate.promise.then(() => start.apply(engine, args));
  for (const { container } of wanted) proxy.sleeping.held.get(container!.address!)!();
  await settle();
  clock.advance(SLEEP_AFTER_MS);
  await settle();
  assert.equal(idle.phase, "running");
  gate.resolve();
  await settle();
  assert.deepEqual([idle.phase, ...new Set(wanted.map(({ phase }) => phase))], ["sleeping", "running"]);
});

Deno.test("a sleeping workload needs no CPU while it moves, and stays asleep on a full node", async () => {
  await using test = await withWorkload({ milliCpus: 8000 });
  const { manager, clock, proxy, engine, workload } = test;
  await test.pass(SLEEP_AFTER_MS);
  const other = await manager.spawn(request({ cores: 1, ports: { 81: 80 } }));
  const successor = { nodeId: "n2", generation: 2, leaseMs: 1000 };
  const generation = await drain(clock, manager.hold(workload.id, successor));
  assert.deepEqual([workload.phase, manager.usage.milliCpus], ["backing-off", 1000]);
  manager.renewHold(workload.id, { ...successor, generation, leaseMs: 0 });
  await settle();
  assert.deepEqual([workload.phase, manager.usage.milliCpus], ["sleeping", 1000]);
  assert.equal((await engine.get(workload.id)).status, "created");
  await drain(clock, manager.stop(other.id));
  proxy.sleeping.held.get(ADDRESS)!();
  await settle();
  assert.deepEqual([workload.phase, manager.usage.milliCpus], ["running", 8000]);
});

Deno.test("a workload wakes without its prepared process too, also after a reboot", async () => {
  await using test = await withWorkload();
  const { engine, clock, proxy, workload: { id } } = test;
  await test.pass(SLEEP_AFTER_MS);
  engine.failNext("start", cannot("start it", "failed", "the shim is gone"));
  proxy.sleeping.held.get(ADDRESS)!();
  await settle();
  assert.equal((await engine.get(id)).status, "running");

  await test.pass(SLEEP_AFTER_MS);
  await engine.end(id, { graceMs: 0 });
  const next = await startManager({ engine, clock });
  await settle();
  assert.equal(next.manager.get(id).phase, "sleeping");
  assert.equal((await engine.get(id)).status, "created");
  next.proxy.sleeping.held.get(ADDRESS)!();
  await settle();
  assert.equal(next.manager.get(id).phase, "running");
  await next.manager[Symbol.asyncDispose]();
});

Deno.test("a workload whose next start cannot be prepared does not start on a full node", async () => {
  await using test = await withWorkload({ milliCpus: 8000 });
  const { manager, engine, clock, workload: { id } } = test;
  await test.pass(SLEEP_AFTER_MS);
  await manager.spawn(request({ cores: 1, ports: { 81: 80 } }));
  await engine.end(id, { graceMs: 0 }); // as after a reboot
  engine.failNext("prepare", cannot("prepare it", "failed", "the disk is full"));
  const next = await startManager({ engine, clock });
  await using manager2 = next.manager;
  await settle();
  assert.deepEqual([manager2.get(id).phase, manager2.usage.milliCpus], ["backing-off", 1000]);
  await test.pass(PREPARE_AGAIN_MS);
  assert.deepEqual([manager2.get(id).phase, manager2.usage.milliCpus], ["sleeping", 1000]);
  assert.equal((await engine.get(id)).status, "created");
});

Deno.test("a workload that cannot fall asleep does not start again on a full node", async () => {
  await using test = await withWorkload({ milliCpus: 8000 });
  const { manager, engine, workload } = test;
  const { end } = engine;
  engine.end = async (...args) => {
    engine.end = end;
    await end.apply(engine, args);
    await manager.spawn(request({ cores: 1, ports: { 81: 80 } }));
    throw cannot("end it", "timeout", "containerd does not answer");
  };
  await test.pass(SLEEP_AFTER_MS);
  assert.deepEqual([workload.phase, manager.usage.milliCpus], ["sleeping", 1000]);
});

Deno.test("a sleeping workload can be adopted, restarted and stopped, and a failed stop is undone", async () => {
  await using test = await withWorkload();
  const { engine, clock, workload: { id } } = test;
  engine.failNext("end", cannot("end it", "failed", "it survives"));
  await test.pass(SLEEP_AFTER_MS);
  assert.equal(test.workload.phase, "running");
  await test.pass(SLEEP_AFTER_MS);
  assert.equal(test.workload.phase, "sleeping");

  const next = await startManager({ engine, clock });
  const workload = next.manager.get(id);
  assert.equal(workload.phase, "sleeping");
  assert.equal(next.manager.usage.memoryBytes, SLEEPING_BYTES);
  assert.equal(next.proxy.routes.length, 1);
  await drain(clock, next.manager.restart(id), { stepMs: 50 });
  assert.equal(workload.phase, "running");
  clock.advance(SLEEP_AFTER_MS);
  await settle();
  assert.equal(workload.phase, "sleeping");
  await drain(clock, next.manager.stop(id));
  assert.match(next.proxy.sleeping.outcomes.join(), /routed anew/);
  assert.deepEqual(await engine.list(), []);
  await next.manager[Symbol.asyncDispose]();
});

Deno.test("a sleeping workload whose restart was interrupted starts with the next agent", async () => {
  await using test = await withWorkload();
  const { engine, clock, workload: { id } } = test;
  await test.pass(SLEEP_AFTER_MS);
  await engine.setLabels(id, HELD_LABELS);
  const next = await startManager({ engine, clock });
  await using manager = next.manager;
  await test.pass(0);
  const { phase, record } = manager.get(id);
  assert.deepEqual([phase, record.isHeld, record.isAsleep], ["running", false, false]);
});

Deno.test("a check in progress sets no timer after the agent has stopped", async () => {
  const { manager, clock, proxy } = await startManager();
  await manager.spawn(request({ sleepAfterMs: SLEEP_AFTER_MS }));
  const use = Promise.withResolvers<{ inUse: number; idleMs: number }>();
  proxy.sleeping.use = () => use.promise;
  clock.advance(SLEEP_AFTER_MS);
  await manager[Symbol.asyncDispose]();
  use.resolve({ inUse: 1, idleMs: 0 });
  await settle();
  assert.deepEqual(clock.pending, []);
});
