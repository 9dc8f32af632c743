import assert from "node:assert/strict";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes } from "./nodes.ts";

Deno.test("replicas are spread evenly over the nodes, whoever starts them", async (t) => {
  await using cluster = await startNodes(["n1", "n2", "n3", "n4"]);
  const { nodes } = cluster;
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const apps = clientOf(nodes[0], AppService);
  const deploy = (imageRef: string, replicas: number) => {
    const template = { imageRef, memory: 16, milliCpus: 10, health: { test: ["CMD", "true"] } };
    const services = [{ name: "web", replicas, template }];
    return Array.fromAsync(apps.deploy({ application: { name: "shop", services } }));
  };
  const scale = (web: number) => Array.fromAsync(apps.scale({ application: "shop", replicas: { web } }));
  /** Returns the number of containers with an image on each node. */
  const counts = (image: string) =>
    Promise.all(
      nodes.map(async ({ engine }) => (await engine.list()).filter((each) => each.image === image).length),
    );

  await t.step("when they are deployed, scaled and updated", async () => {
    await deploy("web:1", 4);
    assert.deepEqual(await counts("web:1"), [1, 1, 1, 1]);
    await scale(12);
    assert.deepEqual(await counts("web:1"), [3, 3, 3, 3]);
    await deploy("web:2", 16);
    assert.deepEqual(await counts("web:2"), [4, 4, 4, 4]);
    await scale(12);
    await until("the others have stopped", async () => {
      const all = [...await counts("web:1"), ...await counts("web:2")];
      return all.reduce((sum, count) => sum + count) === 12;
    });
    assert.deepEqual(await counts("web:2"), [3, 3, 3, 3]);
  });

  await t.step("when different nodes place them at the same time", async () => {
    const ids = (await nodes[3].engine.list()).map(({ id }) => id);
    // Each node places a replica without seeing any other, as if all states were late.
    for (const { running } of nodes) running.cluster.core.replicas = () => [];
    await Promise.all(
      ids.map((id, i) => Array.fromAsync(clientOf(nodes[i], ClusterAdminService).move({ id }))),
    );
    assert.deepEqual(await counts("web:2"), [4, 4, 4, 0]);
  });
});
