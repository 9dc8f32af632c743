import assert from "node:assert/strict";
import { memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { Rank } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { startNodes } from "./nodes.ts";

Deno.test("rule 3c: what an agent restarts before it joins does not count as having run on", async () => {
  await using stack = new AsyncDisposableStack();
  const dataDir = await Deno.makeTempDir({ prefix: "hc-returning-" });
  stack.defer(() => Deno.remove(dataDir, { recursive: true }));
  const parts = { identity: memoryIdentity(), engine: new MemoryEngine() };
  const ids: string[] = [];
  {
    await using first = await startNodes(["n1"], () => ({ config: { dataDir }, parts }));
    for (const name of ["lost", "kept"]) {
      const request = { imageRef: "web:1", name };
      ids.push(String((await first.nodes[0].call("cluster.services.api.ClusterService/Spawn", request)).id));
    }
  }
  parts.engine.loseTask(ids[0]);
  const { nodes: [other] } = stack.use(await startNodes(["n2"]));
  const { host, port } = other.running.cluster.membership.self.address;
  const cluster = { joins: [`${host}:${port}`] };
  stack.use(await startNodes(["n1"], () => ({ config: { dataDir }, cluster, parts })));
  const ranks = await until("both run", () => {
    const running = other.running.cluster.core.list().filter(({ workload }) => workload.status === "running");
    return running.length === 2
      ? new Map(running.map(({ workload }) => [workload.id, workload.rank]))
      : undefined;
  });
  assert.deepEqual(ids.map((id) => ranks.get(id)), [Rank.RESUMED, Rank.UNSPECIFIED]);
});
