import assert from "node:assert/strict";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import { FakeClock, FakeProxy, request, settle, startManager } from "./testing.ts";

Deno.test("after random faults workloads, routes and capacity match containerd", async () => {
  for (let seed = 1; seed <= 20; seed++) await runHistory(seed);
});

async function runHistory(seed: number): Promise<void> {
  const random = generator(seed);
  const clock = new FakeClock();
  const engine = new MemoryEngine({ nowMs: () => clock.nowMs });
  const proxy = new FakeProxy();
  let now = await startManager({ engine, clock, proxy, ids: ids(random) });
  const background: Promise<unknown>[] = [];
  const away: RuntimeError = new RuntimeError("unavailable", "away");
  for (let step = 0; step < 30; step++) {
    const all = await engine.list().catch(() => []);
    const one = all[Math.floor(random() * all.length)];
    const dice = Math.floor(random() * 9);
    if (dice <= 1) background.push(now.manager.spawn(request()).catch(() => {}));
    else if (dice === 2 && one) background.push(stop(now.manager, one.id));
    else if (dice === 3 && one?.status === "running") engine.exit(one.id, 1);
    else if (dice === 4 && one?.status === "running") engine.loseTask(one.id);
    else if (dice === 5) {
      engine.failNext((["create", "restart", "remove", "setLabels"] as const)[step % 4], away);
    } else if (dice === 6) clock.advance(Math.floor(random() * 5000));
    else if (dice === 7) {
      engine.setReachable(false);
      if (random() < 0.5) await settle();
      engine.setReachable(true);
    } else if (dice === 8) {
      await now.manager[Symbol.asyncDispose]();
      now = await startManager({ engine, clock, proxy, ids: ids(random) });
    }
    if (random() < 0.6) await settle();
  }
  for (let i = 0; i < 12; i++) {
    await settle();
    clock.advance(300_000);
  }
  await settle();
  await Promise.all(background);
  const containers = await engine.list();
  const running = containers.filter((each) => each.status === "running").map((each) => each.id).sort();
  const where = `seed ${seed}`;
  assert.deepEqual(
    now.manager.list().map((each) => each.id).sort(),
    containers.map((each) => each.id).sort(),
    where,
  );
  assert.deepEqual(now.manager.list().map((each) => each.phase), containers.map(() => "running"), where);
  assert.deepEqual(proxy.routes.map((route) => route.id).sort(), running, where);
  assert.equal(now.manager.usage.workloads, containers.length, where);
  assert(containers.every((each) => each.labels["hypercore.agent/complete"] === "1"), where);
  await now.manager[Symbol.asyncDispose]();
}

function stop(manager: { stop(id: string): Promise<void> }, id: string): Promise<void> {
  try {
    return manager.stop(id).catch(() => {});
  } catch {
    return Promise.resolve(); // unknown to this agent: nothing to stop
  }
}

function ids(random: () => number): string[] {
  return Array.from({ length: 40 }, () => Math.floor(random() * 2 ** 47).toString(16).padStart(12, "0"));
}

/** Returns a mulberry32 random number generator. */
function generator(seed: number): () => number {
  let state = seed;
  return () => {
    state = (state + 0x6d2b79f5) | 0;
    let t = Math.imul(state ^ (state >>> 15), 1 | state);
    t = (t + Math.imul(t ^ (t >>> 7), 61 | t)) ^ t;
    return ((t ^ (t >>> 14)) >>> 0) / 4_294_967_296;
  };
}
