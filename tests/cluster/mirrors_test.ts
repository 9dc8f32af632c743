import assert from "node:assert/strict";
import { MirrorService } from "../../proto/gen/hypercore/v1/mirror_pb.ts";
import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/admin_pb.ts";
import { until } from "../support/until.ts";
import { MirroredShop, VOLUME } from "./mirrored_shop.ts";
import { clientOf, startNodes } from "./nodes.ts";

Deno.test("copies without enough nodes or their package are refused, and change nothing", async () => {
  await using cluster = await startNodes(["n1"]);
  const [node] = cluster.nodes, mirrors = clientOf(node, MirrorService);
  const mounts = [{ type: "volume", source: "pg", target: "/data" }];
  const spawn = (volumeCopies: number) =>
    node.call("cluster.services.api.ClusterService/Spawn", {
      imageRef: "db:1",
      memory: 64,
      mounts,
      volumeCopies,
    });
  const wanted = async () =>
    (await clientOf(node, VolumeService).list({})).volumes.map((each) => each.wantedCopies);
  await assert.rejects(mirrors.setDefault({ copies: 2 }), /takes 3 reachable nodes, and the cluster has 1/);
  await assert.rejects(spawn(2), /its node cannot store a copy: qemu-storage-daemon is missing/);
  assert.deepEqual(await wanted(), []);
  await spawn(0);
  await assert.rejects(mirrors.set({ name: "pg", copies: 2 }), /qemu-storage-daemon is missing/);
  await assert.rejects(
    mirrors.set({ name: "pg", sizeBytes: 1n << 30n }),
    /only a mirrored volume has a size/,
  );
  assert.deepEqual(await wanted(), [0]);
});

Deno.test("a mirrored database outlasts a partition, a move and conversions", async (t) => {
  const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
  await using shop = new MirroredShop();
  const { holder, mirror, voter } = await shop.start(), mirrors = clientOf(voter, MirrorService);
  const rows = ["1 before", "2 on the mirror"];

  await step("a former holder confirms no write, and returns as a mirror", async () => {
    await shop.commit(holder, rows[0]);
    const reconnect = shop.cutOff(holder);
    const outcome = shop.commit(holder, "never confirmed").then(() => "confirmed", () => "failed");
    await until("the database runs on the mirror", () => shop.runsOn(mirror));
    await shop.commit(mirror, rows[1]);
    await reconnect();
    assert.equal(await outcome, "failed");
    await until(
      "the old container is gone",
      () => shop.nodes.every(({ running }) => running.cluster.core.list().length === 1),
    );
    await shop.untilProtected();
    assert.deepEqual((await mirrors.compare({ name: VOLUME })).differingBlocks, { [holder.name]: 0 });
  });

  await step("a move back switches to its copy", async () => {
    const [{ workload: { id } }] = mirror.running.cluster.core.list();
    await Array.fromAsync(clientOf(mirror, ClusterAdminService).move({ id, to: holder.name }));
    assert.deepEqual(shop.rows(holder), rows);
  });
});
