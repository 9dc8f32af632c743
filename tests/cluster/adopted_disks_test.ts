import assert from "node:assert/strict";
import { request, startManager } from "../../agent/workloads/testing.ts";
import { shell } from "../../runtime/managed_directories/testing.ts";
import { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import { SourceDisks } from "../../runtime/volumes/source_disks.ts";
import { removeWithMounts } from "../support/containerd.ts";
import { until } from "../support/until.ts";
import { startNodes } from "./nodes.ts";

Deno.test("an agent notes the disks of the running workloads that it adopts", async () => {
  await using stack = new AsyncDisposableStack();
  const disk = `${stack.adopt(Deno.realPathSync(Deno.makeTempDirSync()), removeWithMounts)}/disk`;
  assert.equal(await shell('mkdir "$1" && mount -t tmpfs tmpfs "$1" && mkdir "$1/db"', disk), "");
  const engine = new MemoryEngine();
  {
    // Like release 0.5.0, this manager notes no disks.
    await using manager = (await startManager({ engine })).manager;
    await manager.spawn(request({ mounts: [{ type: "bind", source: `${disk}/db`, target: "/data" }] }));
  }
  const { nodes: [node] } = stack.use(await startNodes(["n1"], () => ({ parts: { engine } })));
  const disks = new SourceDisks(node.dataDir);
  await until("the disk is noted", async () => await disks.unmountedAt(`${disk}/db`, []) === disk);
});
