import assert from "node:assert/strict";
import { afterPause } from "../io/after_pause.ts";
import type { ContainerEvent } from "../engine.ts";
import { TRIAL_ID } from "../network/contract.ts";
import { FakeHeartbeat } from "../../tests/support/fake_heartbeat.ts";
import { WatchdogFence } from "./fence.ts";
import { setFreezer } from "./frozen.ts";
import { assertClean, EngineBench } from "./testing.ts";
import { sharedBench } from "../../tests/support/shared_bench.ts";
import { until as untilTrue } from "../../tests/support/until.ts";

const SIGTERM = 15;

/** Reads events until one matches. */
async function until(
  events: AsyncIterator<ContainerEvent>,
  matches: (event: ContainerEvent) => boolean,
): Promise<ContainerEvent> {
  for (;;) {
    const { value, done } = await events.next();
    assert.ok(!done, "the events ended");
    if (matches(value)) return value;
  }
}

Deno.test("a slow attach session gets the output of its process, but none of the next one", async () => {
  const bench = await sharedBench();
  const { engine } = bench;
  const id = bench.id();
  const args = ["sh", "-c", "trap 'echo bye; exit 4' TERM; echo up; while :; do sleep 0.05; done"];
  const logged = async (expected: string) => {
    let text = "";
    for await (const { data } of engine.logs(id, { follow: true })) {
      text += new TextDecoder().decode(data);
      if (text === expected) return;
    }
  };
  await engine.create(bench.spec(id, { args }));
  await logged("up\n");
  await using session = await engine.attach(id, { tail: 1 });
  await session.kill(SIGTERM);
  assert.equal(await session.exitCode, 4);
  await engine.restart(id);
  await logged("up\nbye\nup\n");
  const chunks = await Array.fromAsync(session.output, ({ data }) => new TextDecoder().decode(data));
  assert.equal(chunks.join(""), "up\nbye\n");
});

Deno.test("a trial container is in no list, and leaves nothing, even after a failure", async () => {
  const bench = await sharedBench(), { engine } = bench, { signal } = new AbortController();
  using stack = new DisposableStack();
  stack.defer(() => bench.observe = undefined);
  const steps: string[] = [];
  bench.observe = async (operation, step) => {
    steps.push(`${operation} ${step}`);
    assert.deepEqual(await engine.list(), []);
    assert.deepEqual(engine.listLogs().filter(({ id }) => id === TRIAL_ID), []);
  };
  await engine.tryContainer(signal);
  assert.ok(steps.includes("create start") && steps.includes("remove stop"), steps.join());
  assert.deepEqual(await bench.leftovers(), []);
  bench.observe = (_operation, step) => assert.notEqual(step, "start", "it cannot start");
  await assert.rejects(engine.tryContainer(signal), /it cannot start/);
  assert.deepEqual(await bench.leftovers(), []);
});

Deno.test("a container is created, listed, restarted and removed without leftovers", async () => {
  const bench = await sharedBench();
  const { engine } = bench;
  const id = bench.id();
  const steps: string[] = [];
  const info = await engine.create(bench.spec(id, { labels: { a: "1" } }), {
    onStep: (step) => steps.push(step),
  });
  assert.deepEqual(steps, ["unpacking", "network", "starting"]);
  assert.equal(info.status, "running");
  assert.match(info.address!, /^192\.168\.127\.\d+$/);
  assert.deepEqual(await engine.list(), [await engine.get(id)]);
  assert.deepEqual({ ...await engine.get(id) }, info);
  const end = new AbortController();
  const events = engine.watch(end.signal)[Symbol.asyncIterator]();
  await until(events, (event) => event.type === "resync");
  Deno.kill(info.pid, "SIGKILL");
  const exit = await until(events, (event) => event.type === "exit" && event.id === id);
  assert.ok(exit.type === "exit" && exit.exitCode === 137 && exit.pid === info.pid);
  end.abort();
  assert.equal((await engine.get(id)).status, "stopped");
  const again = await engine.restart(id, { labels: { b: "2" } });
  assert.deepEqual(
    [again.status, again.address, again.labels],
    ["running", info.address, {
      a: "1",
      b: "2",
    }],
  );
  await engine.remove(id);
  assert.deepEqual(await engine.list(), []);
  await engine.remove(id);
  assert.deepEqual(await bench.leftovers(), []);
});

Deno.test("the watchdog's kill is known until the container restarts", async () => {
  const bench = await sharedBench();
  const { engine, containerd: { scratch, namespace } } = bench;
  const id = bench.id();
  const untilStopped = () =>
    untilTrue("it has stopped", async () => (await engine.get(id)).status === "stopped");
  await using stack = new AsyncDisposableStack();
  await engine.create(bench.spec(id));
  stack.defer(() => engine.remove(id));
  const fence = new WatchdogFence({ stateDir: scratch, containerdNamespace: namespace });
  stack.defer(() => fence.set(new Map()));
  await fence.set(new Map([[id, [{ atMs: 0 }]]]));
  await untilStopped();
  await fence.set(new Map());
  assert.equal(await engine.wasFenced(id), true);
  const { pid } = await engine.restart(id);
  Deno.kill(pid, "SIGKILL");
  await untilStopped();
  assert.equal(await engine.wasFenced(id), false);
});

Deno.test("a frozen container is paused only after its thaw, and is stopped without running again", async () => {
  const bench = await sharedBench();
  const { engine, containerd: { scratch, namespace } } = bench;
  const id = bench.id();
  await using stack = new AsyncDisposableStack();
  await engine.create(bench.spec(id));
  stack.defer(() => engine.remove(id));
  const fence = new WatchdogFence({ stateDir: scratch, containerdNamespace: namespace });
  stack.defer(() => fence.set(new Map()));
  const heartbeat = new FakeHeartbeat(scratch, id);
  const freeze = async () => {
    await heartbeat.hang();
    await untilTrue("it is frozen", () => engine.isFrozen(id));
  };
  await fence.set(new Map([[id, [heartbeat.deadline]]]));
  await freeze();
  const paused = engine.pause(id);
  await heartbeat.answer();
  await paused;
  assert.deepEqual(await engine.resume(id), { wasRunning: false });

  // As if the watchdog and runc had frozen it at the same moment.
  await engine.pause(id);
  await setFreezer({ namespace, id }, { isOn: false });
  assert.deepEqual(await engine.resume(id), { wasRunning: true });
  assert.equal((await engine.get(id)).status, "running");

  await freeze();
  await assert.rejects(engine.pause(id), /it is frozen until the copies of its volume respond/);
  await engine.end(id, { graceMs: 200 });
  assert.deepEqual([(await engine.get(id)).status, engine.isFrozen(id)], ["no-task", false]);
});

Deno.test("an exit without containerd is reported once containerd is back", async () => {
  const bench = await sharedBench();
  const { engine } = bench;
  const id = bench.id();
  const { pid } = await engine.create(bench.spec(id));
  const end = new AbortController();
  const events = engine.watch(end.signal)[Symbol.asyncIterator]();
  await until(events, (event) => event.type === "resync");
  await bench.containerd.kill9();
  Deno.kill(pid, "SIGKILL");
  await bench.containerd.start();
  await until(events, (event) => event.type === "resync");
  // Either the container is already listed as exited, or the shim's event follows.
  if ((await engine.get(id)).status === "running") {
    await until(events, (event) => event.type === "exit" && event.id === id);
  }
  // containerd 1.6 keeps the task of an ended process, later versions delete it.
  assert.match((await engine.get(id)).status, /^(stopped|no-task)$/);
  end.abort();
  await engine.restart(id);
  await engine.remove(id, { graceMs: 0 });
  await assertClean(bench, "an exit while containerd was away");
});

Deno.test("a client gets the exit code of a task that is deleted before it can ask", async () => {
  await using bench = await EngineBench.start();
  const { engine, client: { tasks } } = bench;
  const id = bench.id();
  const { wait } = tasks;
  const isDeleted = Promise.withResolvers<void>();
  tasks.wait = async (...args) => {
    await isDeleted.promise;
    return await wait(...args);
  };
  await engine.create(bench.spec(id, { isPiped: true, args: ["sh", "-c", "exit 7"] }));
  await using session = await engine.attach(id, {});
  while ((await engine.get(id)).status === "running");
  await engine.retire(id);
  isDeleted.resolve();
  assert.equal(await session.exitCode, 7);
  await engine.remove(id);
  assert.equal(bench.io.exitCodes.size, 0);
});

Deno.test("a container whose shim was killed has no task, and can be restarted", async () => {
  const bench = await sharedBench();
  const { engine } = bench;
  const id = bench.id();
  await engine.create(bench.spec(id));
  const end = new AbortController();
  const events = engine.watch(end.signal)[Symbol.asyncIterator]();
  await until(events, (event) => event.type === "resync");
  for (const shim of bench.containerd.shims(id)) Deno.kill(shim, "SIGKILL");
  await until(events, (event) => event.type === "exit" && event.id === id);
  end.abort();
  const restarted = await engine.restart(id);
  assert.equal(restarted.status, "running");
  await engine.remove(id, { graceMs: 0 });
  await assertClean(bench, "the shim was killed");
});

Deno.test("a task without a container record is removed by name and by garbage collection", async () => {
  const bench = await sharedBench();
  for (const byName of [true, false]) {
    const id = bench.id();
    const { engine } = bench;
    await engine.create(bench.spec(id));
    await bench.client.containers.delete({ id });
    await (byName ? engine.remove(id, { graceMs: 0 }) : engine.collectGarbage());
    await (await bench.newAgent()).collectGarbage();
    assert.deepEqual(await bench.leftovers(), []);
  }
});

Deno.test("a command can wait for the end of a pause, which ends with its agent", async () => {
  await using bench = await EngineBench.start();
  const { engine } = bench, id = bench.id();
  await engine.create(bench.spec(id));
  await engine.pause(id);
  await using session = await afterPause(() =>
    engine.exec(id, { args: ["sh", "-c", "exit 3"] }).finally(() => engine.resume(id))
  );
  await Array.fromAsync(session.output);
  assert.equal(await session.exitCode, 3);
  await engine.pause(id);
  await engine[Symbol.asyncDispose]();
  const next = await bench.newAgent();
  await untilTrue("it runs again", async () => (await next.get(id)).status === "running");
  await next.remove(id, { graceMs: 0 });
});

Deno.test("a pause waits for the start of a command", async () => {
  const bench = await sharedBench();
  const { engine, client: { tasks } } = bench;
  const id = bench.id();
  await engine.create(bench.spec(id));
  const { exec } = tasks;
  let pausing: Promise<void> | undefined;
  tasks.exec = async (...args) => {
    tasks.exec = exec;
    pausing = engine.pause(id);
    for (let look = 0; look < 50; look++) assert.equal((await engine.get(id)).status, "running");
    return await exec(...args);
  };
  await using session = await engine.exec(id, { args: ["true"] });
  await pausing;
  assert.deepEqual(await engine.resume(id), { wasRunning: false });
  await Array.fromAsync(session.output);
  assert.equal(await session.exitCode, 0);
  await engine.remove(id, { graceMs: 0 });
});

Deno.test("a paused container, and one that ignores its stop signal, are removed", async () => {
  const bench = await sharedBench();
  const { engine } = bench;
  const [paused, deaf] = [bench.id(), bench.id()];
  await engine.create(bench.spec(paused));
  await bench.client.tasks.pause({ containerId: paused });
  assert.equal((await engine.get(paused)).status, "paused");
  await engine.remove(paused);
  await engine.create(bench.spec(deaf, { args: ["sh", "-c", "trap '' TERM; while :; do sleep 0.05; done"] }));
  await engine.remove(deaf, { graceMs: 50 });
  assert.deepEqual(await bench.leftovers(), []);
});

Deno.test("closing the engine rolls back pending creates and keeps containers running", async () => {
  const bench = await sharedBench();
  const [running, creating] = [bench.id(), bench.id()];
  await bench.engine.create(bench.spec(running));
  const reached = Promise.withResolvers<void>();
  const release = Promise.withResolvers<void>();
  bench.observe = (_operation, step) => {
    if (step !== "task") return;
    reached.resolve();
    return release.promise;
  };
  const created = bench.engine.create(bench.spec(creating)).then(() => undefined, (error) => error);
  await reached.promise;
  const closed = bench.engine[Symbol.asyncDispose]();
  release.resolve();
  await closed;
  assert.equal((await created).code, "canceled");
  bench.observe = undefined;
  const engine = await bench.newAgent();
  assert.deepEqual((await engine.list()).map(({ id, status }) => [id, status]), [[running, "running"]]);
  await engine.remove(running, { graceMs: 0 });
  assert.deepEqual(await bench.leftovers(), []);
});

Deno.test("foreign containers in the namespace are neither listed nor collected", async () => {
  await using bench = await EngineBench.start();
  const spec = { typeUrl: "types.containerd.io/opencontainers/runtime-spec/1/Spec", value: new Uint8Array() };
  const container = { id: "theirs", runtime: { name: "io.containerd.runc.v2" }, spec };
  await bench.client.containers.create({ container });
  assert.deepEqual(await bench.engine.list(), []);
  await bench.engine.collectGarbage();
  await bench.client.containers.get({ id: "theirs" });
});
