import assert from "node:assert/strict";
import { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import { LIMITED_INTERVAL_MS } from "./disk_watch.ts";
import { FakeClock, request, settle, startManager } from "./testing.ts";

const HOUR_MS = 3_600_000;

Deno.test("disk limits apply also after the system clock was set back", async () => {
  const { manager, engine, clock } = await startManager();
  await using _manager = manager;
  await using _disk = manager.watchDisk({ reserve: 0.05 });
  const workload = await manager.spawn(request({ diskBytes: 100n << 20n }));
  const poll = async () => {
    for (const ms of [LIMITED_INTERVAL_MS, 1_000]) {
      clock.advance(ms);
      await settle();
    }
  };
  await poll();
  assert.equal(workload.phase, "running");
  clock.changedByMs = -HOUR_MS;
  engine.diskUsages.set(workload.id, { volumes: { bytes: 200 << 20, inodes: 1 } });
  await poll();
  assert.equal(workload.phase, "failed");
});

Deno.test("a workload restarts also if it ended before the system clock was set back", async () => {
  const clock = new FakeClock();
  const engine = new MemoryEngine({ nowMs: () => clock.nowMs + clock.changedByMs });
  const first = await startManager({ engine, clock });
  const { id } = await first.manager.spawn(request({ restart: "always" }));
  await first.manager[Symbol.asyncDispose]();
  engine.exit(id, 1);
  clock.changedByMs = -HOUR_MS;
  const { manager } = await startManager({ engine, clock });
  await using _manager = manager;
  clock.advance(1_000);
  await settle();
  assert.equal(manager.get(id).phase, "running");
});
