import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { startNodes, type TestNode } from "./nodes.ts";

const names = ({ running }: TestNode) =>
  running.calls.list().states.flatMap(({ workloads }) =>
    workloads.map(({ sourceRequest }) => sourceRequest?.name)
  );

Deno.test("a node sees its own changes on other nodes immediately", async () => {
  await using cluster = await startNodes(["n1", "n2"]);
  const [n1, n2] = cluster.nodes;
  // Prevents n2 from announcing its state by gossip.
  n2.running.cluster.membership.broadcast = () => {};
  const { calls, cluster: { core } } = n1.running;
  const request = create(VmSpawnRequestSchema, {
    imageRef: "web:1",
    memory: 64,
    name: "web",
    node: "n2",
    ports: { "80": 8080 },
  });
  for (let i = 0; i < 2; i++) {
    const { id } = await calls.spawn(request);
    assert.deepEqual(names(n1), ["web"]);
    assert.equal(core.routes().filter((route) => route.id === id).length, Object.keys(request.ports).length);
    await calls.stop("web");
    assert.deepEqual(names(n1), []);
  }
});
