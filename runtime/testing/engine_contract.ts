import assert from "node:assert/strict";
import type { ContainerEngine, ContainerEvent, ContainerSpec } from "../engine.ts";
import { LOG_OWNER_LABEL } from "../contract/logs.ts";
import { RuntimeError, type RuntimeErrorCode } from "../lib/errors.ts";

/** An engine under test, with operations that {@linkcode ContainerEngine} does not have. */
export interface EngineUnderTest extends AsyncDisposable {
  engine: ContainerEngine;
  /** Returns a unique container id. */
  id(): string;
  /** Returns the spec of a container that runs until it is stopped. */
  spec(id: string, options?: Partial<ContainerSpec>): ContainerSpec;
  /** Kills the container's init process. */
  crash(id: string): Promise<void>;
  /** Makes the container exceed its memory limit. */
  exhaustMemory(id: string): Promise<void>;
  restartContainerd(): Promise<void>;
}

/**
 * Registers the tests that every {@linkcode ContainerEngine} must pass. All the tests share one engine
 * instance.
 */
export function engineContract(
  name: string,
  open: () => Promise<EngineUnderTest>,
): void {
  Deno.test(`${name}: the contract of container engines`, async (t) => {
    await using under = await open();
    for (const [sentence, check] of Object.entries(CONTRACT)) {
      await t.step(sentence, async () => {
        try {
          await check(under);
        } finally {
          const { engine } = under;
          await Promise.all((await engine.list()).map(({ id }) => engine.remove(id, { graceMs: 0 })));
        }
      });
    }
  });
}

/** Test functions by test name. Each test starts without containers. */
const CONTRACT: Readonly<Record<string, (under: EngineUnderTest) => Promise<void>>> = {
  "a created container runs and is listed with its properties": async ({ engine, id, spec }) => {
    const [a, b] = [id(), id()];
    const info = await engine.create(spec(a, { labels: { k: "v" } }));
    await engine.create(spec(b));
    assert.equal(info.status, "running");
    assert.ok(info.pid > 0 && info.address !== undefined && info.createdAtMs > 0);
    assert.deepEqual(info.labels, { k: "v" });
    assert.deepEqual((await engine.list()).map((container) => container.id).sort(), [a, b].sort());
    assert.deepEqual(await engine.get(a), info);
    assert.equal((await engine.spec(a)).hostname, a);
  },

  "network rules persist over a restart and can be changed": async ({ engine, id, spec, crash }) => {
    const a = id();
    const rules = { egress: [{ cidr: "10.0.0.0/8", protocol: "any" as const }] };
    const info = await engine.create(spec(a, { networkRules: rules }));
    assert.deepEqual(info.networkRules, rules);
    await crash(a);
    assert.deepEqual((await engine.restart(a)).networkRules, rules);
    await engine.setNetworkRules(a, { ingressPorts: [] });
    assert.deepEqual((await engine.get(a)).networkRules, { ingressPorts: [] });
    await engine.setNetworkRules(a, undefined);
    assert.equal((await engine.get(a)).networkRules, undefined);
  },

  "an id is unique, also among concurrent creates": async ({ engine, id, spec }) => {
    const a = id();
    const results = await Promise.allSettled([engine.create(spec(a)), engine.create(spec(a))]);
    assert.deepEqual(results.map((result) => result.status), ["fulfilled", "rejected"]);
    assertCode((results[1] as PromiseRejectedResult).reason, "already-exists");
    await rejects(engine.create(spec(a)), "already-exists");
    assert.equal((await engine.get(a)).status, "running");
  },

  "invalid ids are rejected by all methods": async ({ engine, spec }) => {
    for (const bad of ["", "../../etc/shadow", "a/b", "-a", "a b", "a\0", "x".repeat(77)]) {
      await rejects(engine.create(spec(bad)), "invalid");
      await rejects(engine.restart(bad), "invalid");
      await rejects(engine.remove(bad), "invalid");
      await rejects(engine.get(bad), "invalid");
      await rejects(engine.spec(bad), "invalid");
      await rejects(engine.setLabels(bad, {}), "invalid");
      await rejects(engine.setNetworkRules(bad, undefined), "invalid");
      await rejects(engine.metrics(bad), "invalid");
      await rejects(engine.exec(bad, { args: ["true"] }), "invalid");
      await rejects(engine.attach(bad, {}), "invalid");
      await rejects(engine.logs(bad)[Symbol.asyncIterator]().next(), "invalid");
    }
    assert.deepEqual(await engine.list(), []);
  },

  "missing containers are not found, and removing them succeeds": async ({ engine, id }) => {
    const a = id();
    await rejects(engine.get(a), "not-found");
    await rejects(engine.spec(a), "not-found");
    await rejects(engine.restart(a), "not-found");
    await rejects(engine.setLabels(a, { k: "v" }), "not-found");
    await rejects(engine.setNetworkRules(a, { egress: [] }), "not-found");
    await rejects(engine.metrics(a), "not-found");
    await rejects(engine.exec(a, { args: ["true"] }), "not-found");
    await rejects(engine.attach(a, {}), "not-found");
    await rejects(engine.logs(a)[Symbol.asyncIterator]().next(), "not-found");
    await engine.remove(a);
  },

  "a failed pull leaves no container": async ({ engine, id, spec }) => {
    const a = id();
    await rejects(engine.create(spec(a, { image: "127.0.0.1:1/missing:1" })), "not-found", "unavailable");
    assert.deepEqual(await engine.list(), []);
    await engine.create(spec(a));
  },

  "a canceled create leaves no container": async ({ engine, id, spec }) => {
    const abort = new AbortController();
    const a = id();
    await rejects(
      engine.create(spec(a), { signal: abort.signal, onStep: () => abort.abort(new Error("enough")) }),
      "canceled",
    );
    await rejects(engine.create(spec(a), { signal: AbortSignal.abort() }), "canceled");
    assert.deepEqual(await engine.list(), []);
  },

  "the progress of a start is reported": async ({ engine, id, spec }) => {
    const steps: string[] = [];
    await engine.create(spec(id()), { onStep: (step) => steps.push(step) });
    assert.deepEqual(steps, ["unpacking", "network", "starting"]);
  },

  "labels of any length are merged and survive a restart": async (under) => {
    const { engine, id, spec } = under;
    const a = id();
    const long = "x".repeat(20_000);
    await engine.create(spec(a, { labels: { a: "1", long } }));
    await engine.setLabels(a, { b: "2", a: "3" });
    assert.deepEqual((await engine.get(a)).labels, { a: "3", b: "2", long });
    await under.crash(a);
    await engine.restart(a, { labels: { b: "4" } });
    assert.deepEqual((await engine.get(a)).labels, { a: "3", b: "4", long });
  },

  "a crash is an exit event, and the container can be restarted": async (under) => {
    const { engine, id, spec } = under;
    const a = id();
    const before = await engine.create(spec(a));
    await using events = watch(engine);
    assert.deepEqual(await events.next(), { type: "resync" });
    await rejects(engine.restart(a), "precondition");
    await under.crash(a);
    const exit = await events.until("exit", a);
    assert.deepEqual([exit.exitCode, exit.pid], [137, before.pid]);
    const stopped = await engine.get(a);
    assert.deepEqual([stopped.status, stopped.exitCode, stopped.exitedAtMs], ["stopped", 137, exit.atMs]);
    await rejects(engine.exec(a, { args: ["true"] }), "precondition");
    const after = await engine.restart(a);
    assert.equal(after.status, "running");
    assert.equal(after.address, before.address);
    assert.equal(after.createdAtMs, before.createdAtMs);
    assert.notEqual(after.pid, before.pid);
  },

  "a prepared container has no usage of its own, can be prepared again, and starts": async (under) => {
    const { engine, id, spec } = under;
    const a = id();
    const before = await engine.create(spec(a));
    await rejects(engine.prepare(a), "precondition");
    await engine.end(a, { graceMs: 0 });
    await engine.prepare(a);
    const { status, pid, address, labels } = await engine.prepare(a, { labels: { k: "v" } });
    assert.deepEqual([status, address, labels], ["created", before.address, { k: "v" }]);
    assert.deepEqual([(await engine.metrics(a)).pid, (await engine.metrics(a)).isLast], [before.pid, true]);
    const waitedMs = await engine.start(a);
    assert.ok(waitedMs >= 0 && waitedMs <= (await engine.metrics(a)).ageMs!);
    assert.deepEqual([(await engine.get(a)).status, (await engine.get(a)).pid], ["running", pid]);
    await assert.rejects(engine.start(a), RuntimeError);
    await engine.end(a, { graceMs: 0 });
    await engine.prepare(a);
    await engine.end(a, { graceMs: 0 });
    assert.equal((await engine.get(a)).status, "no-task");
    await engine.prepare(a);
    assert.equal((await engine.restart(a)).status, "running");
  },

  "a paused container continues after a resume": async ({ engine, id, spec }) => {
    const a = id();
    const { pid } = await engine.create(spec(a));
    await engine.pause(a);
    assert.equal((await engine.get(a)).status, "paused");
    assert.deepEqual(await engine.resume(a), { wasRunning: false });
    assert.deepEqual(await engine.resume(a), { wasRunning: true });
    const { status, pid: same } = await engine.get(a);
    assert.deepEqual([status, same], ["running", pid]);
  },

  "a retired container has no task and no network, and keeps its log and its files": async (under) => {
    const { engine, id, spec } = under;
    const a = id();
    await engine.create(spec(a, { labels: { k: "v" } }));
    await rejects(engine.retire(a), "precondition");
    await under.crash(a);
    await engine.retire(a);
    await engine.retire(a);
    const { status, address, labels } = await engine.get(a);
    assert.deepEqual([status, address, labels], ["no-task", undefined, { k: "v" }]);
    assert.ok((await engine.metrics(a)).isLast);
    const ended = { follow: true, writerEnded: AbortSignal.abort() };
    for await (const _ of engine.logs(a, ended)); // The log's writer has ended, so this loop must finish by itself although it follows the log.
    assert.deepEqual(Object.values(await engine.collectGarbage()).filter((count) => count > 0), []);
    const again = await engine.restart(a);
    assert.ok(again.status === "running" && again.address !== undefined);
    await engine.end(a, { graceMs: 0 });
    await engine.end(a, { graceMs: 0 });
    assert.equal((await engine.restart(a)).address, again.address);
  },

  "the log of a removed container is found by id and by its log name": async (under) => {
    const { engine, id, spec } = under;
    const [a, b, name] = [id(), id(), `name-${id()}`];
    for (const each of [a, b]) {
      await engine.create(
        spec(each, { labels: { [LOG_OWNER_LABEL]: name }, args: ["sh", "-c", "echo up; sleep 100"] }),
      );
      assert.equal((await engine.findLog(each))?.id, each);
      await engine.remove(each, { graceMs: 0 });
      assert.equal((await engine.findLog(name))?.id, each);
    }
    await engine.collectGarbage();
    assert.deepEqual([(await engine.findLog(a))?.id, (await engine.findLog(name))?.id], [a, b]);
    await engine.create(spec(a));
    await engine.setLabels(a, { [LOG_OWNER_LABEL]: "shop+web.1@0a" });
    const logsOfFirst = () =>
      engine.listLogs().filter((log) => log.id === a).map((log) => [log.name, log.removedMs !== undefined]);
    assert.deepEqual(logsOfFirst(), [["shop/web.1", false], [name, true]]);
    await engine.removeLogs((log) => log.id === a);
    assert.deepEqual(logsOfFirst(), [["shop/web.1", false]]);
    for (const other of [id(), "../etc", ""]) assert.equal(await engine.findLog(other), undefined);
  },

  "counters of a running container only increase": async ({ engine, id, spec }) => {
    const a = id();
    const { pid } = await engine.create(spec(a));
    const first = await engine.metrics(a);
    assert.deepEqual([first.pid, first.isLast, first.exitCode], [pid, false, undefined]);
    assert.ok(first.atMs > 0 && first.ageMs !== undefined && first.memoryBytes > 0 && first.pids > 0);
    let next = first;
    while (next.cpuUs === first.cpuUs) next = await engine.metrics(a);
    assert.ok(next.cpuUs > first.cpuUs && next.cpuKernelUs >= first.cpuKernelUs);
    assert.ok(next.ageMs! >= first.ageMs && next.ioWriteBytes >= first.ioWriteBytes);
    assert.ok((next.memoryPeakBytes ?? next.memoryBytes) >= next.memoryBytes);
    const counted = await engine.metrics(a, { pid, runtime: "runc" });
    const last = await engine.metrics(a);
    for (
      const name of ["cpuUs", "cpuUserUs", "cpuKernelUs", "ioReadBytes", "ioWriteBytes", "oomKills"] as const
    ) {
      assert.ok(next[name] <= counted[name] && counted[name] <= last[name], name);
    }
    const usage = await engine.usage([{ id: a, pid }, { id: id(), pid }]);
    assert.deepEqual([...usage.keys()], [a]);
    const { cpuUs, pids, diskWrittenBytes } = usage.get(a)!;
    assert.ok(cpuUs >= next.cpuUs && pids > 0 && diskWrittenBytes >= next.ioWriteBytes);
  },

  "the last metrics of a task survive its exit, restart and removal": async (under) => {
    const { engine, id, spec } = under;
    const a = id();
    await engine.create(spec(a));
    const before = await engine.metrics(a);
    await under.crash(a);
    const ended = await engine.metrics(a);
    assert.deepEqual(
      [ended.pid, ended.isLast, ended.exitCode, ended.ageMs],
      [before.pid, true, 137, undefined],
    );
    assert.ok(ended.cpuUs >= before.cpuUs);
    const { pid } = await engine.restart(a);
    const again = await engine.metrics(a);
    assert.deepEqual([again.pid, again.isLast], [pid, false]);
    await engine.remove(a);
    const last = await engine.metrics(a);
    assert.deepEqual([last.pid, last.isLast], [pid, true]);
    assert.ok(last.cpuUs >= again.cpuUs);
  },

  "running out of memory is an oom event and an exit with 137": async (under) => {
    const { engine, id, spec } = under;
    const a = id();
    await engine.create(spec(a, { memoryBytes: 16 << 20 }));
    await using events = watch(engine);
    assert.deepEqual(await events.next(), { type: "resync" });
    await under.exhaustMemory(a);
    assert.equal((await events.until("oom", a)).cause, "limit");
    assert.equal((await events.until("exit", a)).exitCode, 137);
  },

  "a restart of containerd loses no container and notifies watchers": async (under) => {
    const { engine, id, spec } = under;
    const a = id();
    const before = await engine.create(spec(a));
    await using events = watch(engine);
    assert.deepEqual(await events.next(), { type: "resync" });
    await under.restartContainerd();
    assert.deepEqual(await events.next(), { type: "resync" });
    assert.deepEqual(await engine.get(a), before);
    await under.crash(a);
    await events.until("exit", a);
    await engine.restart(a);
  },

  "remove stops the container and is idempotent, also concurrently": async (under) => {
    const { engine, id, spec } = under;
    const [a, b] = [id(), id()];
    await engine.create(spec(a));
    await engine.create(spec(b));
    await Promise.all([engine.remove(a), engine.remove(a)]);
    await under.crash(b);
    await engine.remove(b);
    await engine.remove(b);
    assert.deepEqual(await engine.list(), []);
    await engine.create(spec(a));
  },

  "concurrent creates and removes of one id are serialized": async ({ engine, id, spec }) => {
    const a = id();
    await Promise.all([
      engine.create(spec(a)),
      engine.remove(a, { graceMs: 0 }),
      engine.create(spec(a)),
      engine.remove(a, { graceMs: 0 }),
    ]);
    assert.deepEqual(await engine.list(), []);
  },

  "garbage collection affects neither containers nor pending creates": async ({ engine, id, spec }) => {
    const [a, b] = [id(), id()];
    await engine.create(spec(a));
    const creating = engine.create(spec(b));
    await Promise.all([engine.collectGarbage(), engine.collectGarbage(), creating, engine.collectGarbage()]);
    assert.deepEqual((await engine.list()).map((container) => container.status), ["running", "running"]);
    const report = await engine.collectGarbage();
    assert.ok(Object.values(report).every((count) => count === 0), JSON.stringify(report));
  },

  "runc is among the runtimes that work": async ({ engine }) => {
    assert.ok((await engine.runtimes()).includes("runc"));
  },

  "the health check returns containerd's version": async ({ engine }) => {
    const { version, socket } = await engine.health();
    assert.ok(version !== "" && socket.startsWith("/"));
  },
};

/** Returns an engine's events one by one; disposal ends the watch. */
function watch(engine: ContainerEngine) {
  const end = new AbortController();
  const events = engine.watch(end.signal)[Symbol.asyncIterator]();
  const next = async (): Promise<ContainerEvent> => {
    const { value, done } = await events.next();
    assert.ok(!done, "the events ended");
    return value;
  };
  return {
    next,
    async until<T extends "exit" | "oom">(
      type: T,
      id: string,
    ): Promise<Extract<ContainerEvent, { type: T }>> {
      for (;;) {
        const event = await next();
        if (event.type === type && event.id === id) return event as Extract<ContainerEvent, { type: T }>;
      }
    },
    async [Symbol.asyncDispose]() {
      end.abort();
      while (!(await events.next()).done);
    },
  };
}

async function rejects(promise: Promise<unknown>, ...codes: RuntimeErrorCode[]): Promise<void> {
  assertCode(await promise.then(() => undefined, (error) => error), ...codes);
}

function assertCode(error: unknown, ...codes: RuntimeErrorCode[]): void {
  assert.ok(error instanceof RuntimeError, `expected ${codes}, got ${error}`);
  assert.ok(codes.includes(error.code), `expected ${codes}, got ${error.code}: ${error.message}`);
  assert.match(error.message, /^Cannot /);
}
