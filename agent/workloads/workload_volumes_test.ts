import assert from "node:assert/strict";
import { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import { anonymousName } from "../../runtime/volumes/generated_names.ts";
import { volumeNames } from "../spec/mounts.ts";
import { request, startManager, UNCHECKED_VOLUMES } from "./testing.ts";

function replica(application: string, service: string, volumes: readonly string[] = []) {
  const slotId = `${application}.${service}/1`;
  return request({
    imageRef: `${service}:1`,
    ports: {},
    replica: { application, service, slot: 1, slotId, sharers: service === "worker" ? ["db"] : [] },
    mounts: volumes.map((source) => ({ type: "volume", source, target: "/shared" })),
  });
}

Deno.test("a volume has one user, or several services of an application, but not two replicas of a slot", async () => {
  const engine = new MemoryEngine();
  engine.declared.set("db:1", ["/data"]);
  {
    const { manager } = await startManager({ engine });
    await manager.spawn(replica("shop", "db", ["files"]));
    await manager[Symbol.asyncDispose]();
  }
  const { manager } = await startManager({ engine, ids: ["a", "b", "c", "d"].map((id) => id.repeat(12)) });
  const [{ id, spec }] = manager.list();
  const [files, data] = volumeNames(spec.mounts);
  assert.deepEqual([files, data], ["files", "shop.db..data--1"]);

  await assert.rejects(manager.spawn(replica("shop", "db")), {
    message: /the volume "shop\.db\.\.data--1" belongs to/,
  });
  await assert.rejects(
    manager.spawn(replica("blog", "web", ["files"])),
    /"files" belongs to/,
  );
  const renamed = replica("shop", "store", ["files"]);
  await assert.rejects(manager.spawn(renamed), /"files" belongs to/);
  const alone = request({ mounts: [{ type: "volume", source: "files", target: "/files" }] });
  await assert.rejects(manager.spawn(alone), /the volume "files" belongs to/);
  const worker = await manager.spawn(replica("shop", "worker", ["files"]));

  const paused: string[] = [];
  await manager.whilePaused(id, () => Promise.resolve(void paused.push(...engine.paused)));
  assert.deepEqual([paused.sort(), [...engine.paused]], [[id, worker.id].sort(), []]);
  await manager[Symbol.asyncDispose]();
});

Deno.test("anonymous volumes go with a temporary or scheduled run, and with no other workload", async () => {
  const removed: string[] = [];
  const { manager } = await startManager({
    volumes: Object.assign(Object.create(UNCHECKED_VOLUMES), {
      of: ({ id }: { id: string }) => Promise.resolve(["named", anonymousName(id, "/data")]),
      remove: (name: string) => Promise.resolve(void removed.push(name)),
    }),
  });
  await using _manager = manager;
  const ids = [];
  for (const job of [{ temporary: true }, { scheduleId: "0123456789ab", dueMs: 1n }, {}, undefined]) {
    const { id } = await manager.spawn(request({ job, restart: "no", ports: {} }));
    await manager.stop(id);
    ids.push(id);
  }
  assert.deepEqual(removed, ids.slice(0, 2).map((id) => anonymousName(id, "/data")));
});
