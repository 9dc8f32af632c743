import assert from "node:assert/strict";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import { drain, request, settle, startManager } from "./testing.ts";

type Fields = Exclude<Parameters<typeof request>[0], VmSpawnRequest | undefined>;

const REPLICA = { application: "shop", service: "import", slot: 1, slotId: "shop.import/1" };
const MIRRORED = { volumeCopies: 2, mounts: [{ type: "volume" as const, source: "data", target: "/data" }] };

function replica(fields: Fields = {}): VmSpawnRequest {
  return request({ ports: {}, replica: { ...REPLICA, exitIsFinal: true }, ...fields });
}

Deno.test("only the program's own exit is final for a replica without a restart policy", async () => {
  const table: [string, Fields, (engine: MemoryEngine, id: string) => void, string][] = [
    ["a failure", {}, (engine, id) => engine.exit(id, 1), "failed"],
    ["a success", {}, (engine, id) => engine.exit(id, 0), "completed"],
    ["a killed child", {}, (engine, id) => engine.exit(id, 137), "failed"],
    ["its own memory limit", MIRRORED, (engine, id) => engine.oom(id), "failed"],
    ["a failure on mirrors", MIRRORED, (engine, id) => engine.exit(id, 1), "failed"],
    ["the node's memory", {}, (engine, id) => engine.oom(id, "node"), "running"],
    ["a dead shim", {}, (engine, id) => engine.loseTask(id), "running"],
    ["a killed child on mirrors", MIRRORED, (engine, id) => engine.exit(id, 137), "failed"],
    ["an expired lease", MIRRORED, (engine, id) => engine.fence(id), "running"],
    ["a policy", { restart: "on-failure" }, (engine, id) => engine.exit(id, 1), "running"],
    ["a spawned workload", { replica: undefined }, (engine, id) => engine.exit(id, 1), "running"],
  ];
  for (const [cause, fields, end, phase] of table) {
    const { manager, engine, clock } = await startManager();
    await using _manager = manager;
    const workload = await manager.spawn(replica(fields));
    end(engine, workload.id);
    await settle();
    clock.advance(1_000);
    await settle();
    assert.equal(workload.phase, phase, cause);
  }
});

Deno.test("a replica without a restart policy starts again after a shutdown", async () => {
  const { manager, engine, clock } = await startManager();
  const { id } = await manager.spawn(replica());
  await drain(clock, manager.shutDown(), { stepMs: 1_000 });
  await manager[Symbol.asyncDispose]();
  await using next = (await startManager({ engine, clock })).manager;
  clock.advance(0);
  await settle();
  assert.equal(next.get(id).phase, "running");
});

Deno.test("an exit that was made final stays so while the agent is down", async () => {
  const { manager, engine, clock } = await startManager();
  const workload = await manager.spawn(replica({ replica: REPLICA }));
  await manager.makeExitFinal(workload);
  await manager[Symbol.asyncDispose]();
  engine.exit(workload.id, 1);
  await using next = (await startManager({ engine, clock })).manager;
  await settle();
  assert.equal(next.get(workload.id).phase, "failed");
});

Deno.test("a replica that exits while the agent is down waits until its rollout is known", async () => {
  for (const [isRollingOut, phase, starts] of [[true, "failed", 0], [false, "running", 1]] as const) {
    const { manager, engine, clock } = await startManager();
    const { id } = await manager.spawn(replica({ replica: REPLICA }));
    await manager[Symbol.asyncDispose]();
    engine.exit(id, 1);
    let isOpen = false;
    const apps = { areAppsOpen: () => isOpen, isRollingOut: () => isRollingOut };
    await using next = (await startManager({ engine, clock, ...apps })).manager;
    const seen = [];
    for (isOpen of [false, false, true, true]) {
      clock.advance(5_000);
      await settle();
      seen.push(next.get(id).phase);
    }
    assert.deepEqual([seen[1], seen[3], next.get(id).record.restarts], ["backing-off", phase, starts]);
  }
});

Deno.test("the watchdog's kill while the agent is down is not final, but the next run's exit is", async () => {
  const { manager, engine, clock } = await startManager();
  const { id } = await manager.spawn(replica(MIRRORED));
  await manager[Symbol.asyncDispose]();
  engine.fence(id);
  await using next = (await startManager({ engine, clock })).manager;
  clock.advance(1_000);
  await settle();
  assert.equal(next.get(id).phase, "running");
  engine.exit(id, 137);
  await settle();
  assert.equal(next.get(id).phase, "failed");
});
