import assert from "node:assert/strict";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes, type TestNode } from "./nodes.ts";

async function runningOn({ engine }: TestNode): Promise<string[]> {
  return (await engine.list()).filter(({ status }) => status === "running").map(({ image }) => image).sort();
}

Deno.test("machines that shut down hand over their replicas while another one stays", async (t) => {
  await using cluster = await startNodes(["n1", "n2", "n3", "n4"]);
  const { nodes } = cluster;
  const [n1, n2, n3, n4] = nodes;
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const template = { imageRef: "web:1", memory: 64, health: { test: ["CMD", "true"] } };
  const application = { name: "shop", services: [{ name: "web", replicas: 4, template }] };
  await Array.fromAsync(clientOf(n1, AppService).deploy({ application }));
  await n1.call("cluster.services.api.ClusterService/Spawn", { imageRef: "spawned:1", node: "n1" });
  const replicas = async () => (await Promise.all([n3, n4].map(runningOn))).flat();

  await t.step("two of them at once", async () => {
    await Promise.all([n1, n2].map(({ running }) => running.shutDown()));
    assert.deepEqual(await replicas(), Array(4).fill("web:1"));
    assert.deepEqual((await n1.engine.list()).map(({ image }) => image), ["spawned:1"]);
    assert.deepEqual([await runningOn(n1), await n2.engine.list()], [[], []]);
  });

  await t.step("the last ones keep their replicas for the next boot", async () => {
    const ids = async () => (await n3.engine.list()).map(({ id }) => id);
    const before = await ids();
    // No new instance becomes healthy, so only the shutdown of the other machine ends a hand-over.
    for (const { engine } of [n3, n4]) engine.onExec = withoutShell(() => ({ output: "", exitCode: 1 }));
    const first = n3.running.shutDown();
    await until("n4 has new instances", async () => (await runningOn(n4)).length === 4);
    await Promise.all([first, n4.running.shutDown()]);
    assert.deepEqual(await replicas(), []);
    assert.deepEqual(await ids(), before);
  });
});
