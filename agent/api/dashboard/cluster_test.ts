/// <reference lib="deno.ns" />
import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { DashboardUpdateSchema } from "../../../proto/gen/hypercore/v1/dashboard_pb.ts";
import { Cluster, runTimeMs } from "./cluster.ts";
import { MetricsStore } from "./metrics.ts";

const metrics = (nodeId: string) => ({
  nodeId,
  cpus: 2,
  workloads: [{ id: "web", cpus: 0.5, memoryBytes: 64n << 20n }],
});

Deno.test("the load of a failed node does not count for its rescheduled workloads", () => {
  const cluster = new Cluster(new MetricsStore(() => Promise.resolve([]), () => {}));
  const apply = (update: Parameters<typeof create<typeof DashboardUpdateSchema>>[1], isFirst = false) =>
    cluster.apply(create(DashboardUpdateSchema, update), { isFirst, nowMs: 0 });
  const [n1, n2] = [{ id: "n1", status: "live" as const }, { id: "n2", status: "live" as const }];
  apply({ nodes: [n1, n2], metrics: [metrics("n1")] }, true);
  assert.equal(cluster.metrics.of("web").cpus, 0.5);
  apply({ nodes: [{ ...n1, status: "failed" }] });
  assert.equal(cluster.metrics.of("web").cpus, 0, "n1 has failed");
  apply({ metrics: [metrics("n2")] });
  assert.deepEqual([cluster.metrics.of("web").cpus, cluster.metrics.of("web").memoryMib], [0.5, 64]);
  // The agent still has the metrics of the failed node when the browser connects again.
  apply({ nodes: [{ ...n1, status: "failed" }, n2], metrics: [metrics("n1"), metrics("n2")] }, true);
  assert.equal(cluster.metrics.of("web").cpus, 0.5);
});

Deno.test("only a running workload has a run time", () => {
  const startedAtMs = 1_000n;
  assert.equal(runTimeMs({ status: "running", startedAtMs }, 5_000), 4_000);
  for (const status of ["starting", "sleeping", "completed", "failed", "unreachable"] as const) {
    assert.equal(runTimeMs({ status, startedAtMs }, 5_000), undefined, status);
  }
});
