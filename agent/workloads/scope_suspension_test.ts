import assert from "node:assert/strict";
import { TEMPORARY_MS } from "../spec/limits.ts";
import type { WorkloadManagerOptions } from "./context.ts";
import type { WorkloadManager } from "./manager.ts";
import { type FakeClock, request, settle, startManager } from "./testing.ts";

const TTL_MS = 600_000;

function scopeOfAll() {
  const scope = { isSuspended: false };
  const policies: WorkloadManagerOptions["policies"] = {
    choose: ({ policyJson }) => Promise.resolve({ policyJson }),
    admit: () => ({}),
    networkRules: () => undefined,
    suspendedScope: () => scope.isSuspended ? "acme-*" : undefined,
  };
  return { scope, policies };
}

async function pass(clock: FakeClock, ms: number): Promise<void> {
  clock.advance(ms);
  await settle();
}

async function apply(manager: WorkloadManager, clock: FakeClock): Promise<void> {
  for (let round = 0; round < 5; round++) {
    manager.applySuspensions();
    await settle();
    await pass(clock, 100);
  }
}

const phases = (manager: WorkloadManager) => manager.list().map(({ phase }) => phase);

Deno.test("a suspension keeps short-lived workloads, and outlasts the agent", async () => {
  const { scope, policies } = scopeOfAll();
  const first = await startManager({ policies }), { clock, engine } = first;
  await first.manager.spawn(request({ name: "box", ttlSeconds: TTL_MS / 1000, restart: "no" }));
  await first.manager.spawn(request({ name: "idle", sleepAfterMs: 10_000, ports: { 8081: 80 } }));
  await first.manager.spawn(request({ name: "job", job: { temporary: true }, ports: {} }));
  for (let second = 0; second < 12; second++) await pass(clock, 1_000);
  assert.deepEqual(phases(first.manager), ["running", "sleeping", "running"]);
  scope.isSuspended = true;
  await apply(first.manager, clock);
  await pass(clock, TEMPORARY_MS + TTL_MS);
  assert.deepEqual(phases(first.manager), ["stopped", "stopped", "failed"]);
  await first.manager[Symbol.asyncDispose]();

  // The next agent knows no scope before it has opened the records.
  scope.isSuspended = false;
  await using manager = (await startManager({ clock, engine, policies })).manager;
  await pass(clock, 20_000);
  assert.deepEqual(phases(manager), ["stopped", "stopped", "failed"]);
  await apply(manager, clock);
  assert.deepEqual(phases(manager), ["running", "running", "failed"]);
  assert.equal(manager.applySuspensions(), false);
  await pass(clock, TTL_MS - 1_000);
  assert.equal(manager.get("box").phase, "running");
  await pass(clock, 1_000);
  assert.throws(() => manager.get("box"), { code: "not-found" });
});

Deno.test("a start or stop during a suspension decides what runs after it", async () => {
  const { scope, policies } = scopeOfAll();
  const { manager, clock } = await startManager({ policies });
  await using _manager = manager;
  for (const name of ["a", "b"]) await manager.spawn(request({ name, ports: {} }));
  await manager.suspend("a");
  scope.isSuspended = true;
  await apply(manager, clock);
  await assert.rejects(manager.resume("a"), /"acme-\*" is suspended, so it starts when/);
  await manager.suspend("b");
  assert.deepEqual(phases(manager), ["stopped", "stopped"]);
  scope.isSuspended = false;
  await apply(manager, clock);
  assert.deepEqual(phases(manager), ["running", "stopped"]);
});

Deno.test("after a suspension, a workload says why it waits for capacity", async () => {
  const { scope, policies } = scopeOfAll();
  const { manager, clock } = await startManager({ policies, vcpus: 1 });
  await using _manager = manager;
  const workload = await manager.spawn(request({ name: "a", ports: {}, cores: 1 }));
  scope.isSuspended = true;
  await apply(manager, clock);
  scope.isSuspended = false;
  await manager.spawn(request({ name: "other", ports: {}, cores: 1 }));
  await apply(manager, clock);
  assert.match(workload.reason, /^it cannot start yet: 1 vCPUs are requested/);
  await manager.stop("other");
  await apply(manager, clock);
  assert.equal(workload.phase, "running");
});

Deno.test("after a suspension, the time to live of a workload that stays stopped begins anew", async () => {
  const { scope, policies } = scopeOfAll();
  const { manager, clock } = await startManager({ policies });
  await using _manager = manager;
  const fields = { ttlSeconds: TTL_MS / 1000, ports: {} };
  await manager.spawn(request({ name: "box", ...fields }));
  await manager.spawn(request({ name: "job", job: {}, ...fields }));
  await manager.suspend("box");
  scope.isSuspended = true;
  await apply(manager, clock);
  await pass(clock, 2 * TTL_MS);
  scope.isSuspended = false;
  await apply(manager, clock);
  await pass(clock, 10_000);
  await pass(clock, TTL_MS - 20_000);
  assert.deepEqual(phases(manager), ["stopped", "failed"]);
  await pass(clock, 20_000);
  assert.deepEqual(phases(manager), []);
});

Deno.test("a node that returns starts or removes an expired workload only once it knows the scopes", async () => {
  for (const isSuspended of [true, false]) {
    const { scope, policies } = scopeOfAll();
    const first = await startManager({ policies }), { clock, engine } = first;
    const { id } = await first.manager.spawn(request({ name: "box", ttlSeconds: TTL_MS / 1000 }));
    await first.manager[Symbol.asyncDispose]();
    await engine.end(id, { graceMs: 0 });
    clock.advance(2 * TTL_MS);

    let isServing = false;
    await using manager =
      (await startManager({ clock, engine, policies, isServing: () => isServing })).manager;
    for (let second = 0; second < 3; second++) await pass(clock, 1_000);
    assert.deepEqual(phases(manager), ["backing-off"]);
    [isServing, scope.isSuspended] = [true, isSuspended];
    await pass(clock, 1_000);
    await apply(manager, clock);
    assert.deepEqual(phases(manager), isSuspended ? ["stopped"] : []);
  }
});
