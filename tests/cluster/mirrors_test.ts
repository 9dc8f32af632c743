import assert from "node:assert/strict";
import { MirrorService } from "../../proto/gen/hypercore/v1/mirror_pb.ts";
import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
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
