import assert from "node:assert/strict";
import { drain, request, settle, startManager, UNCHECKED_VOLUMES } from "../testing.ts";

const HOLD = { nodeId: "n2", generation: 2, leaseMs: 30_000, volumes: ["html"] };

function replica(service: string, slot = 1) {
  const slotId = `shop.${service}/${slot}`;
  return request({
    ports: {},
    replica: { application: "shop", service, slot, slotId, sharers: ["php", "nginx"] },
    mounts: [{ type: "volume", source: "html", target: "/html" }],
  });
}

Deno.test("nothing writes to the volumes of a held group until the hold ends", async () => {
  const { manager: started, engine, clock } = await startManager();
  await using manager = started;
  const [php, nginx] = [await manager.spawn(replica("php")), await manager.spawn(replica("nginx"))];
  const running = async () => (await engine.list()).filter(({ status }) => status === "running").length;
  await assert.rejects(manager.hold(php.id, HOLD), /workload "\w+" uses its volumes too/);
  assert.equal(await running(), 2);

  await drain(clock, manager.hold(php.id, { ...HOLD, companionIds: [nginx.id] }));
  assert.equal(await running(), 0);
  await assert.rejects(manager.spawn(replica("nginx", 2)), /"html": it is being moved to another node/);

  // The other group member does not depend on the timer of a workload that is gone.
  await drain(clock, manager.stop(php.id));
  clock.advance(HOLD.leaseMs);
  await settle();
  clock.advance(0);
  await settle();
  assert.equal(await running(), 1);
});

Deno.test("no start takes back the volumes of a handover, unless their new node does not answer", async () => {
  const volumes = Object.create(UNCHECKED_VOLUMES, { handover: { value: { release() {} } } });
  const { manager: started, engine, clock } = await startManager({ volumes });
  await using manager = started;
  const php = await manager.spawn(replica("php"));
  await drain(clock, manager.hold(php.id, HOLD));

  // The removal of the old instance asks the new node after this write.
  const written = Promise.withResolvers<void>(), { setLabels } = engine;
  engine.setLabels = async (id, labels) => {
    if (php.phase === "stopping") await written.promise;
    await setLabels.call(engine, id, labels);
  };
  try {
    assert(await manager.give(php.id, HOLD));
    await assert.rejects(manager.spawn(replica("nginx")), /"html": it is being moved to another node/);
  } finally {
    written.resolve();
  }
  await assert.rejects(drain(clock, manager.stop(php.id)), /Cannot reach other nodes/);
  await manager.spawn(replica("nginx"));
});
