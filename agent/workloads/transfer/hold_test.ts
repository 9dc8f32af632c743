import assert from "node:assert/strict";
import { drain, request, settle, startManager } from "../testing.ts";

const HOLD = { nodeId: "n2", generation: 2, leaseMs: 30_000, volumes: ["html"] };

function replica(service: string, slot = 1) {
  const slotId = `${service.length}${slot}`.padStart(12, "0");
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

  // The companion does not depend on the timer of a workload that is gone.
  await drain(clock, manager.stop(php.id));
  clock.advance(HOLD.leaseMs);
  await settle();
  clock.advance(0);
  await settle();
  assert.equal(await running(), 1);
});
