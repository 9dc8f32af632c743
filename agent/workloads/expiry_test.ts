import assert from "node:assert/strict";
import { declaredName } from "../../runtime/volumes/generated_names.ts";
import { EXPIRED, requireNoExpiryTime } from "../spec/ttl.ts";
import type { WorkloadManager } from "./manager.ts";
import { drain, type FakeClock, request, settle, startManager, UNCHECKED_VOLUMES } from "./testing.ts";

const TTL_MS = 600_000;
const sandbox = (fields: Parameters<typeof request>[0] = {}) =>
  request({ name: "box", ttlSeconds: TTL_MS / 1000, ...fields });

async function pass(clock: FakeClock, ms: number): Promise<void> {
  clock.advance(ms);
  await settle();
}

Deno.test("an expired workload is removed with its anonymous volumes, and an event says why", async () => {
  const removed: string[] = [];
  const { manager, engine, clock } = await startManager({
    volumes: Object.assign(Object.create(UNCHECKED_VOLUMES), {
      of: ({ id, mounts }: { id: string; mounts: readonly unknown[] }) =>
        Promise.resolve([declaredName(id, "/a"), ...mounts.map(() => "data")]),
      remove: (name: string) => Promise.resolve(void removed.push(name)),
    }),
  });
  await using _manager = manager;
  const { id, record } = await manager.spawn(
    sandbox({ mounts: [{ type: "volume", source: "data", target: "/d" }] }),
  );
  assert.equal(Number(record.request.expiresAtMs), clock.nowMs + TTL_MS);
  const events = manager.watch(new AbortController().signal)[Symbol.asyncIterator](), event = events.next();
  await pass(clock, TTL_MS - 1);
  assert.equal(manager.get("box").phase, "running");
  await pass(clock, 1);
  assert.deepEqual([manager.list(), await engine.list(), removed], [[], [], [declaredName(id, "/a")]]);
  assert.equal((await event).value.detail, `stopped and removed; ${EXPIRED}`);
  assert.deepEqual(clock.pending, []);
  await events.return?.();
});

Deno.test("an extension counts from now, never shortens, and outlasts the agent", async () => {
  const first = await startManager(), { clock, engine } = first, beganMs = clock.nowMs;
  await first.manager.spawn(sandbox());
  await pass(clock, 100_000);
  assert.equal(await first.manager.extend("box", 1), beganMs + TTL_MS);
  assert.equal(await first.manager.extend("box"), beganMs + 100_000 + TTL_MS);
  await first.manager[Symbol.asyncDispose]();
  await using manager = (await startManager({ clock, engine })).manager;
  await pass(clock, TTL_MS - 1);
  assert.equal(manager.get("box").phase, "running");
  await pass(clock, 1);
  assert.deepEqual(await engine.list(), []);
});

Deno.test("a workload that expired while no agent ran is removed by the next", async () => {
  const first = await startManager(), { clock, engine } = first;
  await first.manager.spawn(sandbox());
  await first.manager[Symbol.asyncDispose]();
  clock.advance(TTL_MS);
  await using manager = (await startManager({ clock, engine })).manager;
  await assert.rejects(manager.extend("box"), { code: "precondition", message: new RegExp(EXPIRED) });
  await pass(clock, 0);
  assert.deepEqual(await engine.list(), []);
});

Deno.test("no restart, stop or sleep changes when a workload expires", async () => {
  const interruptions: Record<string, (manager: WorkloadManager) => Promise<unknown>> = {
    running: (manager) => manager.restart("box"),
    stopped: (manager) => manager.suspend("box"),
    sleeping: () => Promise.resolve(),
  };
  for (const [phase, interrupt] of Object.entries(interruptions)) {
    const { manager, engine, clock } = await startManager();
    await using _manager = manager;
    const workload = await manager.spawn(sandbox({ sleepAfterMs: phase === "sleeping" ? 1000 : 0 }));
    const endMs = clock.nowMs + TTL_MS;
    await pass(clock, 1000);
    await drain(clock, interrupt(manager), { stepMs: 1 });
    await pass(clock, endMs - clock.nowMs - 1);
    assert.equal(workload.phase, phase);
    await pass(clock, 1);
    assert.deepEqual(await engine.list(), [], phase);
  }
});

Deno.test("an operation that began before an extension does not undo it", async () => {
  const { manager } = await startManager();
  await using _manager = manager;
  const workload = await manager.spawn(sandbox()), before = workload.record;
  const untilMs = await manager.extend("box", 3600);
  workload.record = { ...before, restarts: 1 };
  assert.deepEqual([Number(workload.record.request.expiresAtMs), workload.record.restarts], [untilMs, 1]);
});

Deno.test("a time to live follows a change of the system clock", async () => {
  const { manager, clock } = await startManager();
  await using _manager = manager;
  await manager.spawn(sandbox());
  clock.changedByMs = TTL_MS;
  await pass(clock, 10_000);
  assert.deepEqual(manager.list(), []);
});

Deno.test("what cannot be extended, and what is no time to live, is refused", async () => {
  const { manager } = await startManager();
  await using _manager = manager;
  await manager.spawn(request({ name: "lasting" }));
  await assert.rejects(manager.extend("lasting", 5), /it has no time to live/);
  await manager.spawn(sandbox());
  await assert.rejects(manager.extend("box", 2 ** 32 - 1), { code: "invalid" });
  await assert.rejects(manager.spawn(request({ ttlSeconds: 2 ** 32 - 1 })), { code: "invalid" });
  assert.throws(() => requireNoExpiryTime(sandbox({ expiresAtMs: 1n })), /only nodes set it/);
});
