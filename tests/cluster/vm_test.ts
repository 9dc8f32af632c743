import assert from "node:assert/strict";
import { FakeProxy } from "../../agent/workloads/testing.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes } from "./nodes.ts";

Deno.test("VMs go to the nodes that can run them", async (t) => {
  const reloads = new Set<() => void>();
  const onReload = (listener: () => void) => (reloads.add(listener), () => void reloads.delete(listener));
  const proxy = new FakeProxy();
  await using cluster = await startNodes(
    ["n1", "n2", "n3"],
    (name) => ({ parts: name === "n1" ? { proxy } : { onReload } }),
  );
  const [n1, n2, n3] = cluster.nodes;
  const runtime = { name: "vm" };
  const request = {
    imageRef: "web:1",
    name: "web",
    memory: 16,
    ports: { 8080: 80 },
    publish: [{ hostPort: 5432, port: 5432 }],
    sleepAfterMs: 600_000,
    runtime,
  };
  const spawn = () => clientOf(n1, ClusterService).spawn(request);
  const inspect = () => clientOf(n1, WorkloadService).inspect({ id: "web" });

  await t.step("without one, the remedy is given once", async () => {
    await assert.rejects(spawn(), /\(n1, n2, n3: Cannot use runtime "vm": [^:]* "hypercore install --vm"\)$/);
  });

  await t.step("an update to a VM does not stop a replica whose node cannot run it", async () => {
    for (const { engine } of cluster.nodes) engine.onExec = withoutShell();
    const mounts = [{ type: "volume" as const, source: "shop_data", target: "/data" }];
    const deploy = (fields = {}) => {
      const template = { imageRef: "db:1", memory: 16, mounts, health: { test: ["CMD", "true"] }, ...fields };
      return Array.fromAsync(
        clientOf(n1, AppService).deploy({
          application: { name: "shop", services: [{ name: "db", template }] },
        }),
      );
    };
    const pids = () =>
      Promise.all(cluster.nodes.map(async ({ engine }) => (await engine.list()).map(({ pid }) => pid)));
    await deploy();
    const before = await pids();
    assert.match(
      await deploy({ runtime }).then((events) => Deno.inspect(events, { depth: 9 }), String),
      /install --vm/,
    );
    assert.deepEqual(await pids(), before);
  });

  await t.step("a prepared node takes them at once, and announces that after a reload", async () => {
    n2.engine.accelerator = "emulation";
    n2.engine.network = n2.running.subnets.own.replace(/\.\d+\/\d+$/, "");
    const { id, node } = await spawn();
    assert.equal(node, "n2");
    await until(
      "connections wait for its boot",
      () => proxy.relays.published[0]?.targets.find((each) => each.id === id)?.canSleep,
    );
    assert.equal((await inspect()).vm?.accelerator, "emulation");
    for (const reload of reloads) reload();
    await until(
      "n1 knows",
      () =>
        n1.running.cluster.core.nodes().some(({ header }) =>
          header?.beacon?.nodeCapabilities.includes("runtime:vm/qemu")
        ),
    );
  });

  await t.step("a move needs another one", async () => {
    const move = () => Array.fromAsync(clientOf(n1, ClusterAdminService).move({ id: "web", minUptimeMs: 0 }));
    assert.match(await move().then(Deno.inspect, String), /install --vm/);
    n3.engine.accelerator = "kvm";
    await move();
    assert.ok((await n3.engine.list()).some(({ vm }) => vm !== undefined));
  });
});
