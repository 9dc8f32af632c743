import assert from "node:assert/strict";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { vmMemory } from "../../runtime/vm/selection.ts";
import { MAX_CONCURRENT_STARTS } from "../spec/limits.ts";
import { SLEEPING_BYTES } from "./sleep/sleep_plan.ts";
import { drain, request, settle, startManager, UNCHECKED_VOLUMES } from "./testing.ts";

const VM = { runtime: { name: "vm" }, memory: 64, milliCpus: 10 };
const TOTAL_BYTES = vmMemory(64 << 20).totalBytes;

async function startNode(given: Parameters<typeof startManager>[0] = {}) {
  const node = await startManager(given);
  node.engine.accelerator = "kvm";
  return { ...node, [Symbol.asyncDispose]: () => node.manager[Symbol.asyncDispose]() };
}

Deno.test("a VM is allocated its whole memory until it ends, also by the next agent", async () => {
  const first = await startNode();
  const { id } = await first.manager.spawn(request({ ...VM, restart: "no" }));
  assert.equal(first.manager.usage.memoryBytes, TOTAL_BYTES);
  await first[Symbol.asyncDispose]();
  await using node = await startNode(first);
  assert.equal(node.manager.usage.memoryBytes, TOTAL_BYTES);
  node.engine.exit(id, 0);
  await settle();
  assert.equal(node.manager.usage.memoryBytes, 0);
  await assert.rejects(
    node.manager.spawn(request({ ...VM, memory: 8000 })),
    /requested \(8000 for the workload and \d+ for its virtual machine\), and 8192 of 8192 MiB are left/,
  );
});

Deno.test("a sleeping VM frees the memory of its machine", async () => {
  await using node = await startNode();
  const { container } = await node.manager.spawn(request({ ...VM, sleepAfterMs: 1_000 }));
  node.clock.advance(1_000);
  await settle();
  assert.equal(node.manager.usage.memoryBytes, SLEEPING_BYTES);
  node.proxy.sleeping.held.get(container!.address!)!();
  await settle();
  assert.equal(node.manager.usage.memoryBytes, TOTAL_BYTES);
});

Deno.test("the run of a restarted VM begins after its boot", async () => {
  await using node = await startNode();
  const { manager, engine, clock } = node;
  const workload = await manager.spawn(request(VM));
  engine.exit(workload.id, 1);
  await settle();
  engine.onStep = () => clock.advance(30_000);
  clock.advance(1_000);
  await settle();
  assert.deepEqual([workload.phase, workload.record.startedAtMs], ["running", clock.nowMs]);
});

Deno.test("booting VMs keep no container waiting, and can be stopped", async () => {
  await using node = await startNode();
  const { manager, engine, clock } = node;
  const boot = Promise.withResolvers<void>();
  engine.onStep = () => boot.promise;
  const spawns = Promise.allSettled(
    Array.from({ length: MAX_CONCURRENT_STARTS }, () => manager.spawn(request(VM))),
  );
  await settle();
  engine.onStep = undefined;
  assert.equal((await manager.spawn(request())).phase, "running");
  const stop = manager.stop(manager.list()[0].id);
  boot.resolve();
  await drain(clock, stop);
  assert.equal((await spawns).filter(({ status }) => status === "rejected").length, 1);
});

/** Starts a node with a virtual machine that has just been suspended. */
async function nodeWithSuspendedVm(given: Parameters<typeof startNode>[0] = {}) {
  const node = await startNode(given);
  node.engine.suspendBlocker = undefined;
  const workload = await node.manager.spawn(request({ ...VM, sleepAfterMs: 1_000 }));
  node.clock.advance(1_000);
  await settle();
  return { node, workload };
}

Deno.test("a suspended VM frees its memory, and continues its run under the next agent", async () => {
  const { node: first, workload: { id, container, record } } = await nodeWithSuspendedVm();
  assert.equal(first.manager.usage.memoryBytes, SLEEPING_BYTES);
  await first[Symbol.asyncDispose]();
  await using node = await startNode(first);
  await settle();
  const workload = node.manager.get(id);
  assert.deepEqual([workload.phase, workload.record.lastSleep], ["sleeping", "suspended with its memory"]);
  assert.equal(node.manager.usage.memoryBytes, SLEEPING_BYTES);
  node.proxy.sleeping.held.get(container!.address!)!();
  await settle();
  assert.deepEqual(
    [workload.phase, workload.container!.pid, workload.record.generation, workload.record.lastSleep],
    ["running", container!.pid, record.generation, "resumed with its memory"],
  );
  assert.equal(node.manager.usage.memoryBytes, TOTAL_BYTES);
});

Deno.test("a VM that cannot resume boots, which is no restart, and says why", async () => {
  const { node: started, workload } = await nodeWithSuspendedVm();
  await using node = started;
  const { generation } = workload.record;
  node.engine.wake = () => Promise.resolve("its file is damaged");
  using _awake = await node.manager.keepAwake(workload.id);
  const { phase, record } = workload;
  assert.deepEqual(
    [phase, record.generation, record.restarts, record.lastSleep],
    ["running", generation + 1, 0, "lost its memory, because its file is damaged"],
  );
});

Deno.test("a VM that cannot be suspended is stopped, and says why", async () => {
  const { node: started, workload } = await nodeWithSuspendedVm();
  await using node = started;
  (await node.manager.keepAwake(workload.id))[Symbol.dispose]();
  node.engine.suspendBlocker = "a deleted file is open";
  node.clock.advance(1_000);
  await settle();
  assert.deepEqual(
    [workload.phase, workload.container!.status, workload.record.lastSleep],
    ["sleeping", "created", "stopped without its memory, because a deleted file is open"],
  );
});

Deno.test("a suspended VM keeps the leases of its volumes, whose end would kill it", async () => {
  const mounts = [{ type: "volume" as const, source: "data", target: "/data" }];
  await using node = await startNode({ volumes: UNCHECKED_VOLUMES });
  node.engine.suspendBlocker = undefined;
  const { id } = await node.manager.spawn(request({ ...VM, sleepAfterMs: 1_000, mounts }));
  node.clock.advance(1_000);
  await settle();
  const states = () => [node.manager.get(id).phase, node.manager.volumeUsers()[0].isRunning];
  assert.deepEqual(states(), ["sleeping", true]);
  await node.manager.suspend(id);
  assert.deepEqual(states(), ["stopped", false]);
});

Deno.test("a VM that is killed while it is suspended says so at once, and boots at the next request", async () => {
  const { node: started, workload } = await nodeWithSuspendedVm();
  await using node = started;
  node.engine.exit(workload.id, 137);
  await settle();
  const lost = "lost its memory, because its virtual machine exited with code 137";
  assert.deepEqual([workload.phase, workload.record.lastSleep], ["sleeping", lost]);
  // The deletion of its task removes the file.
  assert.equal((await node.engine.get(workload.id)).status, "no-task");
  using _awake = await node.manager.keepAwake(workload.id);
  assert.deepEqual([workload.phase, workload.record.restarts], ["running", 0]);
});

Deno.test("a suspended VM gets its stop signal if a failed wake leads to a restart", async () => {
  let failures = 0;
  const requireCurrent = () => failures-- > 0 ? Promise.reject(new Error("no majority")) : Promise.resolve();
  const { node: started, workload } = await nodeWithSuspendedVm({
    volumes: Object.assign(Object.create(UNCHECKED_VOLUMES), { requireCurrent }),
  });
  await using node = started;
  const graces: number[] = [], end = node.engine.end.bind(node.engine);
  node.engine.end = (id, options) => (graces.push(options.graceMs), end(id, options));
  failures = 1;
  using _awake = await node.manager.keepAwake(workload.id);
  node.clock.advance(0);
  await settle();
  assert.deepEqual([workload.phase, graces], ["running", [workload.spec.stopGraceMs]]);
});

Deno.test("a VM whose agent has died just after its wake is not said to be suspended", async () => {
  const { node: first, workload: { id } } = await nodeWithSuspendedVm();
  await first[Symbol.asyncDispose]();
  await first.engine.wake(id);
  await using node = await startNode(first);
  const { phase, record } = node.manager.get(id);
  assert.deepEqual([phase, record.lastSleep], ["running", "resumed with its memory"]);
});

/** Starts a node with a healthy virtual machine that is checked every 10 s, and sleeps after a minute. */
async function nodeWithCheckedVm() {
  const node = await startNode();
  node.engine.suspendBlocker = undefined;
  node.engine.healthchecks.set("web:1", { args: ["check"], intervalMs: 10_000, timeoutMs: 600_000 });
  node.engine.onExec = withoutShell();
  const workload = await node.manager.spawn(request({ ...VM, sleepAfterMs: 60_000 }));
  const pass = (ms: number) => (node.clock.advance(ms), settle());
  await pass(1_000);
  assert.equal(workload.health?.status, "healthy");
  return { ...node, workload, pass };
}

Deno.test("a VM finishes its health check before it is suspended", async () => {
  await using node = await nodeWithCheckedVm();
  const { engine, workload } = node, exec = engine.exec.bind(engine), slow = Promise.withResolvers<void>();
  const signals: AbortSignal[] = [];
  engine.exec = (id, options) => (signals.push(options.signal!), slow.promise.then(() => exec(id, options)));
  await node.pass(50_000);
  await node.pass(10_000);
  const duringCheck = [workload.phase, signals.map(({ aborted }) => aborted)];
  slow.resolve();
  await settle();
  assert.deepEqual(duringCheck, ["running", [false]]);
  assert.equal(workload.container!.status, "suspended");
});

Deno.test("a backup that begins while a VM falls asleep blocks neither", async () => {
  await using node = await nodeWithCheckedVm();
  const { engine, manager, workload } = node, setLabels = engine.setLabels.bind(engine);
  await node.pass(50_000);
  const storing = Promise.withResolvers<void>();
  engine.setLabels = (...args) => storing.promise.then(() => setLabels(...args));
  await node.pass(10_000);
  const backup = manager.whilePaused(workload.id, () => Promise.resolve());
  await settle();
  storing.resolve();
  await backup;
  assert.equal(workload.container!.status, "suspended");
});
