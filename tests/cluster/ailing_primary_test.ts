import assert from "node:assert/strict";
import { CopyService } from "../../proto/gen/hypercore/v1/mirror_pb.ts";
import { until } from "../support/until.ts";
import { MirroredShop, VOLUME } from "./mirrored_shop.ts";
import type { TestNode } from "./nodes.ts";

/** Makes a node's connections to another one fail. Gossip and the other direction still work. Returns a function that undoes it. */
function blockCalls({ running: { cluster: { membership } } }: TestNode, to: TestNode): () => void {
  const { locate } = membership;
  membership.locate = (id) => {
    const address = locate.call(membership, id);
    // The kernel refuses TCP to a multicast address without sending anything.
    return address && id === to.identity.nodeId ? { ...address, host: "224.0.0.1" } : address;
  };
  return () => membership.locate = locate;
}

Deno.test("a mirror takes over from a reachable holder that a witness blames", async () => {
  await using shop = new MirroredShop();
  const { holder, mirror, voter } = await shop.start();
  await shop.commit(holder, "1 before");
  const [register] = mirror.running.volumeRecords.registers(VOLUME);
  await assert.rejects(
    mirror.running.network.client(CopyService, voter.identity.nodeId).judge({ register }),
    /the caller is not its primary/,
  );

  const repairs = [mirror, voter].map((node) => blockCalls(node, holder));
  shop.blocksOf(holder).isCutOff = true;
  await assert.rejects(shop.commit(holder, "never confirmed"), /unmounted/);
  await until(
    "all nodes list the database on the mirror",
    () =>
      shop.nodes.every(({ running }) =>
        running.cluster.core.list().some(({ nodeName, workload }) =>
          nodeName === mirror.name && workload.status === "running"
        )
      ),
  );
  assert.equal(mirror.running.cluster.core.lifeOf(holder.identity.nodeId), "live");
  await shop.commit(mirror, "2 after");
  assert.deepEqual(shop.rows(mirror), ["1 before", "2 after"]);

  for (const repair of repairs) repair();
  shop.blocksOf(holder).isCutOff = false;
  await shop.untilProtected();
});

Deno.test("a mirror takes over if the holder's disk is too full for a restart", async () => {
  const full = new Set<string>(), done = () => Promise.resolve();
  await using shop = new MirroredShop();
  const { holder, mirror } = await shop.start({}, (name) => ({
    ballast: {
      isFull: () => Promise.resolve(full.has(name)),
      makeSpace: done,
      freeSpaceForWorkloads: done,
      requireSpace: done,
    },
  }));
  await shop.commit(holder, "row");
  full.add(holder.name);
  holder.engine.restart = () => Promise.reject(new Error("mkdir: no space left on device"));
  const [{ id }] = await holder.engine.list();
  holder.engine.exit(id, 1);
  await until("the database runs on the mirror", () => shop.runsOn(mirror));
  assert.deepEqual(shop.rows(mirror), ["row"]);
});
