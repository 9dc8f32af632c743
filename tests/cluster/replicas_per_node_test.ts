import assert from "node:assert/strict";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { PreviewService } from "../../proto/gen/hypercore/v1/preview_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, isolate, startNodes, untilRecordsAgree } from "./nodes.ts";

Deno.test("rule 6h: deploys, scaling and moves keep max_replicas_per_node, and an update is possible", async () => {
  await using cluster = await startNodes(["n1", "n2"]);
  const [n1] = cluster.nodes, apps = clientOf(n1, AppService);
  for (const { engine } of cluster.nodes) engine.onExec = withoutShell();
  const deploy = async (imageRef: string, replicas: number) => {
    const template = { imageRef, memory: 64, maxPerNode: 1, health: { test: ["CMD", "true"] } };
    const application = { name: "shop", services: [{ name: "web", replicas, template }] };
    const events = await Array.fromAsync(apps.deploy({ application }));
    assert.partialDeepStrictEqual(events.at(-1)!.event, { case: "outcome", value: { problem: "" } });
  };
  const places = (image: string) =>
    n1.running.cluster.core.replicas("shop").filter(({ workload }) =>
      workload.sourceRequest!.imageRef === image
    )
      .map(({ nodeName }) => nodeName).sort();

  await assert.rejects(deploy("web:1", 3), /max_replicas_per_node leaves room for 2 of the 3 new replicas/);
  await deploy("web:1", 2);
  await assert.rejects(
    Array.fromAsync(apps.scale({ application: "shop", replicas: { web: 3 } })),
    /room for 0 of the 1 new replicas of "web"/,
  );
  await assert.rejects(
    Array.fromAsync(clientOf(n1, ClusterAdminService).move({ id: "shop/web.1" })),
    /it has as many replicas of "web" as max_replicas_per_node allows \(1\)/,
  );
  assert.deepEqual(places("web:1"), ["n1", "n2"]);
  await deploy("web:2", 2);
  assert.deepEqual(places("web:2"), ["n1", "n2"]);
});

Deno.test("rule 6h: a failover starts only the replicas that max_replicas_per_node leaves room for", async () => {
  await using stack = new AsyncDisposableStack();
  const { nodes } = stack.use(await startNodes(["n1", "n2", "n3"], () => ({ isEnrolled: true })));
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const template = { imageRef: "web:1", restart: "always", maxPerNode: 2, health: { test: ["CMD", "true"] } };
  const application = { name: "shop", services: [{ name: "web", replicas: 5, template }] };
  await Array.fromAsync(clientOf(nodes[0], AppService).deploy({ application }));
  await untilRecordsAgree(nodes);
  const counts = async () => await Promise.all(nodes.map(async ({ engine }) => (await engine.list()).length));
  const failed = nodes[(await counts()).indexOf(2)], others = nodes.filter((node) => node !== failed);

  const { notes, warnings } = await clientOf(failed, PreviewService).drain({ node: failed.name });
  assert.match(notes.join("\n"), /^shop\/web\.\d will move to other nodes/m);
  assert.match(warnings.join("\n"), /^shop\/web\.\d will stay on .* max_replicas_per_node allows \(2\)/m);

  stack.defer(isolate(failed, others));
  await until(
    "the other replica is rejected",
    () =>
      others.flatMap(({ running }) => running.cluster.events.after(0).events).some(({ event }) =>
        event?.case === "note" && event.value.includes("max_replicas_per_node")
      ),
  );
  await until("one replica has failed over", async () => (await counts()).every((count) => count >= 2));
  assert.deepEqual(await counts(), [2, 2, 2]);
});
