import assert from "node:assert/strict";
import { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import { volumeNames } from "../spec/mounts.ts";
import { request, startManager, UNCHECKED_VOLUMES } from "./testing.ts";

const SLOT = "0123456789ab";

function replica(application: string, service: string, slotId: string, volumes: readonly string[] = []) {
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
    await manager.spawn(replica("shop", "db", SLOT, ["files"]));
    await manager[Symbol.asyncDispose]();
  }
  const { manager } = await startManager({ engine, ids: ["a", "b", "c", "d"].map((id) => id.repeat(12)) });
  const [{ id, spec }] = manager.list();
  const [files, data] = volumeNames(spec.mounts);
  assert.deepEqual([files, data.slice(0, -8)], ["files", `slot-${SLOT}-`]);

  await assert.rejects(manager.spawn(replica("shop", "db", SLOT)), {
    message: /the volume "slot-.* belongs to/,
  });
  await assert.rejects(
    manager.spawn(replica("blog", "web", "aaaaaaaaaaaa", ["files"])),
    /"files" belongs to/,
  );
  const renamed = replica("shop", "store", "aaaaaaaaaaaa", ["files"]);
  await assert.rejects(manager.spawn(renamed), /"files" belongs to/);
  const alone = request({ mounts: [{ type: "volume", source: "files", target: "/files" }] });
  await assert.rejects(manager.spawn(alone), /the volume "files" belongs to/);
  const worker = await manager.spawn(replica("shop", "worker", "bbbbbbbbbbbb", ["files"]));

  const paused: string[] = [];
  await manager.whilePaused(id, () => Promise.resolve(void paused.push(...engine.paused)));
  assert.deepEqual([paused.sort(), [...engine.paused]], [[id, worker.id].sort(), []]);
  await manager[Symbol.asyncDispose]();
});

Deno.test("anonymous volumes go with a temporary or scheduled run, and with no other workload", async () => {
  const removed: string[] = [];
  const { manager } = await startManager({
    volumes: Object.assign(Object.create(UNCHECKED_VOLUMES), {
      of: ({ id }: { id: string }) => Promise.resolve([id]),
      remove: (name: string) => Promise.resolve(void removed.push(name)),
    }),
  });
  await using _manager = manager;
  const ids = [];
  for (const job of [{ temporary: true }, { scheduleId: SLOT, dueMs: 1n }, {}, undefined]) {
    const { id } = await manager.spawn(request({ job, restart: "no", ports: {} }));
    await manager.stop(id);
    ids.push(id);
  }
  assert.deepEqual(removed, ids.slice(0, 2));
});
