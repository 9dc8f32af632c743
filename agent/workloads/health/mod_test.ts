import assert from "node:assert/strict";
import type { ProcessSession } from "../../../runtime/engine.ts";
import { MemoryEngine, withoutShell } from "../../../runtime/testing/memory_engine.ts";
import { fake } from "../../../tests/support/fake.ts";
import { OutputQueue } from "../../../runtime/io/piped_process.ts";
import { untilAborted } from "../../../runtime/lib/async.ts";
import { workloadState } from "../convert.ts";
import { MAX_CONCURRENT_CHECKS, MAX_CONCURRENT_SHELL_STARTS } from "../../spec/limits.ts";
import { FakeClock, request, settle, startManager } from "../testing.ts";
import { SHELL_TURN_MS } from "./mod.ts";

const INTERVAL_MS = 30_000;

/** An engine whose containers have no shell, so that each check is an exec process; `health` is its result. */
function checkedEngine(clock: FakeClock) {
  const engine = new MemoryEngine({ nowMs: () => clock.nowMs });
  const health = { exitCode: 0, checks: 0 };
  engine.healthchecks.set("web:1", { args: ["check"], retries: 2 });
  engine.onExec = withoutShell(() => {
    health.checks++;
    return { output: "connection refused\n", exitCode: health.exitCode };
  });
  return { engine, health };
}

/** Advances the clock to each of several checks. */
async function pass(clock: FakeClock, ms: number): Promise<void> {
  await settle();
  for (let i = 0; i < 4; i++) {
    clock.advance(ms / 4);
    await settle();
  }
}

Deno.test("a workload gets requests after its first successful check, also while unhealthy", async () => {
  const clock = new FakeClock();
  const { engine, health } = checkedEngine(clock);
  const first = await startManager({ engine, clock });
  health.exitCode = 1;
  const workload = await first.manager.spawn(request());
  const shown = () => {
    const { status, health, healthReason } = workloadState(workload, "");
    return [status, health, healthReason, first.proxy.routes.length];
  };
  assert.deepEqual(shown(), ["running", "starting", "", 0]);
  health.exitCode = 0;
  await pass(clock, 1_000);
  assert.deepEqual(shown(), ["running", "healthy", "", 1]);
  health.exitCode = 1;
  await pass(clock, 3 * INTERVAL_MS);
  assert.deepEqual(shown(), ["running", "unhealthy", "exit code 1: connection refused", 1]);
  health.exitCode = 0;
  await pass(clock, 2 * INTERVAL_MS);
  assert.deepEqual(shown(), ["running", "healthy", "", 1]);

  await first.manager[Symbol.asyncDispose]();
  const { checks } = health;
  const next = await startManager({ engine, clock });
  await using _manager = next.manager;
  assert.equal(next.proxy.routes.length, 1, "the next agent serves it before its first check");
  await pass(clock, 2 * INTERVAL_MS);
  assert.ok(health.checks > checks);
  engine.exit(workload.id, 1);
  await settle();
  assert.equal(workloadState(next.manager.get(workload.id), "").health, "");
  health.exitCode = 1;
  await pass(clock, 4_000);
  assert.equal(workloadState(next.manager.get(workload.id), "").health, "starting", "the health is reset");
});

Deno.test("a workload keeps its health while the watchdog has frozen it", async () => {
  const clock = new FakeClock();
  const { engine, health } = checkedEngine(clock);
  const { manager } = await startManager({ engine, clock });
  await using _manager = manager;
  const workload = await manager.spawn(request());
  await pass(clock, 1_000);
  engine.frozen.add(workload.id);
  health.exitCode = 1;
  const { checks } = health;
  await pass(clock, 4 * INTERVAL_MS);
  assert.deepEqual([workload.health?.status, health.checks], ["healthy", checks]);
  engine.frozen.clear();
  await pass(clock, 4 * INTERVAL_MS);
  assert.equal(workload.health?.status, "unhealthy");
});

Deno.test("an unhealthy workload is restarted by its policy if it asks for that", async () => {
  const clock = new FakeClock();
  const { engine, health } = checkedEngine(clock);
  health.exitCode = 1;
  const { manager } = await startManager({ engine, clock });
  await using _manager = manager;
  const restart = { onFailure: "restart" };
  const [kept, restarted, once] = [
    await manager.spawn(request()),
    await manager.spawn(request({ health: restart })),
    await manager.spawn(request({ health: restart, restart: "no" })),
  ];
  for (let i = 0; i < 16 && once.phase === "running"; i++) await pass(clock, INTERVAL_MS / 4);
  assert.deepEqual([kept.phase, kept.record.restarts, kept.health?.status], ["running", 0, "unhealthy"]);
  assert.deepEqual([once.phase, once.reason], ["failed", "unhealthy"]);
  await pass(clock, 2_000);
  assert.deepEqual([restarted.phase, restarted.record.restarts], ["running", 1]);
  assert.equal(workloadState(restarted, "").exitReason, "unhealthy");
});

Deno.test("a check that a failed runtime does not launch leaves the workload healthy", async () => {
  const clock = new FakeClock(), conditions: "runtime"[] = [];
  const { engine } = checkedEngine(clock);
  const { manager, proxy } = await startManager({ engine, clock, conditions: () => conditions });
  await using _manager = manager;
  const workload = await manager.spawn(request());
  await pass(clock, 1_000);
  engine.exec = (_id, { signal }) => untilAborted(new Promise<never>(() => {}), signal!);
  const afterChecks = async () => {
    for (let i = 0; i < 10; i++) await pass(clock, INTERVAL_MS);
    return [workload.health?.status, proxy.routes.length];
  };
  conditions.push("runtime");
  assert.deepEqual(await afterChecks(), ["healthy", 1]);
  conditions.pop();
  assert.deepEqual(
    await afterChecks(),
    ["unhealthy", 1],
    "with a working runtime, the container is the cause",
  );
});

Deno.test("rule 8: concurrent health checks are limited, and others wait without failing", async () => {
  const clock = new FakeClock();
  const { engine } = checkedEngine(clock);
  const running = new Map<string, PromiseWithResolvers<ProcessSession>>();
  let most = 0;
  engine.exec = (id, { signal }) => {
    const session = Promise.withResolvers<ProcessSession>();
    running.set(id, session);
    most = Math.max(most, running.size);
    signal?.addEventListener("abort", () => {
      running.delete(id);
      session.reject(signal.reason);
    });
    return session.promise;
  };
  const { manager } = await startManager({ engine, clock });
  await using _manager = manager;
  for (let i = 0; i <= MAX_CONCURRENT_CHECKS; i++) {
    await manager.spawn(request({ memory: 4, milliCpus: 10, ports: {} }));
  }
  await pass(clock, 1_000);
  assert.equal(running.size, MAX_CONCURRENT_CHECKS);
  await pass(clock, INTERVAL_MS);
  assert.equal(most, MAX_CONCURRENT_CHECKS);
  assert.ok(manager.list().every(({ health }) => health?.status === "starting"));
});

/** An engine with shells whose checks pass. `counts` says what it has done; shells of containers in `hanging` never start. */
function engineWithShells(clock: FakeClock) {
  const { engine } = checkedEngine(clock);
  const counts = { execs: 0, checks: 0, kills: 0 }, hanging = new Set<string>();
  engine.exec = async (id, { healthCheck, signal }) => {
    assert.equal(healthCheck, "shell");
    counts.execs++;
    if (hanging.has(id)) await untilAborted(new Promise(() => {}), signal);
    const output = new OutputQueue();
    return fake<ProcessSession>({
      output,
      write(line) {
        const [requestId, verb] = new TextDecoder().decode(line).trim().split(" ");
        if (verb === "run") counts.checks++;
        return output.push({ stream: "stdout", data: new TextEncoder().encode(`\x1e${requestId} 0\n`) });
      },
      [Symbol.asyncDispose]: () => Promise.resolve(void counts.kills++),
    });
  };
  return { engine, counts, hanging };
}

const SMALL = { memory: 4, milliCpus: 10, ports: {} };

Deno.test("each of 300 containers has one shell for all checks, which an agent's stop leaves", async () => {
  const clock = new FakeClock();
  const { engine, counts } = engineWithShells(clock);
  {
    const { manager } = await startManager({ engine, clock });
    await using _manager = manager;
    for (let i = 0; i < 300; i++) await manager.spawn(request(SMALL));
    await pass(clock, 1_000);
    await pass(clock, INTERVAL_MS);
    assert.deepEqual(counts, { execs: 300, checks: 600, kills: 0 });
    await manager.stop(manager.list()[0].id);
  }
  assert.equal(counts.kills, 1);
});

Deno.test("rule 8: few shells start at a time, but those of new workloads do not wait", async () => {
  const clock = new FakeClock();
  const { engine, counts, hanging } = engineWithShells(clock);
  {
    const { manager } = await startManager({ engine, clock });
    await using _manager = manager;
    for (let i = 0; i < 5 * MAX_CONCURRENT_SHELL_STARTS; i++) await manager.spawn(request(SMALL));
    await pass(clock, 1_000);
    for (const { id } of manager.list()) hanging.add(id);
  }
  const { manager } = await startManager({ engine, clock });
  await using _manager = manager;
  counts.execs = 0;
  clock.advance(INTERVAL_MS);
  await settle();
  assert.equal(counts.execs, MAX_CONCURRENT_SHELL_STARTS);
  const added = await manager.spawn(request(SMALL));
  await pass(clock, SHELL_TURN_MS);
  assert.equal(added.health?.status, "healthy");
  assert.equal(
    counts.execs,
    2 * MAX_CONCURRENT_SHELL_STARTS + 1,
    "shells that hang give way to the next ones",
  );
  assert.ok(manager.list().every(({ health }) => health?.status === "healthy"));
});
