import assert from "node:assert/strict";
import { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import { anonymousName, declaredName } from "../../runtime/volumes/generated_names.ts";
import { failoverOf } from "../spec/failover.ts";
import { requestedVolumes } from "../spec/mounts.ts";
import { workloadState } from "./convert.ts";
import { request, startManager, UNCHECKED_VOLUMES } from "./testing.ts";

const WAITS = { failsOver: false, reason: "no-mirror" };

/** Spawns a workload, stops the agent, and returns the workload's id. */
async function spawnEarlier(engine: MemoryEngine): Promise<string> {
  await using manager = (await startManager({ engine })).manager;
  return (await manager.spawn(request({ imageRef: "db:1" }))).id;
}

Deno.test("a standalone workload does not fail over without its image's volume", async () => {
  const engine = new MemoryEngine();
  engine.declared.set("db:1", ["/data"]);
  const id = await spawnEarlier(engine);
  await using manager = (await startManager({ engine })).manager;
  assert.deepEqual(requestedVolumes(manager.get(id).record.request), [declaredName(id, "/data")]);
  assert.deepEqual(failoverOf(workloadState(manager.get(id), "")), WAITS);
});

Deno.test("the anonymous volume of a workload from 0.5.0 counts as data", async () => {
  const engine = new MemoryEngine();
  const id = await spawnEarlier(engine);
  const name = anonymousName(id, "/data");
  const stored = [name, anonymousName("f".repeat(12), "/data")].map((name) => ({ name, target: "/data" }));
  const volumes = Object.assign(Object.create(UNCHECKED_VOLUMES), { list: () => Promise.resolve(stored) });
  for (let starts = 0; starts < 2; starts++) {
    await using manager = (await startManager({ engine, volumes })).manager;
    assert.deepEqual(requestedVolumes(manager.get(id).record.request), [name]);
    assert.deepEqual(failoverOf(workloadState(manager.get(id), "")), WAITS);
  }
});

Deno.test("a workload that arrives with an anonymous volume from 0.5.0 mounts it", async () => {
  const engine = new MemoryEngine();
  engine.declared.set("db:1", ["/data"]);
  const of = ({ id }: { id: string }) => Promise.resolve([anonymousName(id, "/data")]);
  const volumes = Object.assign(Object.create(UNCHECKED_VOLUMES), { of });
  await using manager = (await startManager({ engine, volumes })).manager;
  const { id, record } = await manager.spawn(request({ imageRef: "db:1" }));
  assert.deepEqual(requestedVolumes(record.request), [anonymousName(id, "/data")]);
});
