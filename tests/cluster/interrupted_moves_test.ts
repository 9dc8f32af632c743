import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import type { Mirrors } from "../../agent/storage/mirrors/mod.ts";
import { isInSyncOn } from "../../agent/storage/volumes/core/mirroring.ts";
import { memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { MIN_COPY_BYTES } from "../../runtime/mirror/contract.ts";
import { MemoryBlockStore } from "../../runtime/mirror/testing/memory_store.ts";
import { MemoryEngine, withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes, type TestNode } from "./nodes.ts";

/** What outlasts an agent. */
class Machine {
  readonly dataDir = Deno.makeTempDirSync({ prefix: "hc-move-" });
  readonly parts;
  node!: TestNode;

  constructor(readonly name: string, network: Set<MemoryBlockStore>) {
    this.parts = {
      identity: memoryIdentity(),
      engine: new MemoryEngine(),
      blocks: new MemoryBlockStore(network),
    };
    this.parts.engine.onExec = withoutShell();
  }

  get takeovers(): Mirrors["takeovers"] {
    return (this.node.running.features.find((feature) => "takeovers" in feature) as Mirrors).takeovers;
  }

  async startAgent(seed?: Machine): Promise<void> {
    const { name, dataDir, parts } = this, address = seed?.node.running.cluster.membership.self.address;
    const cluster = {
      joins: address ? [`${address.host}:${address.port}`] : [],
      tags: { copies: seed ? "yes" : "no" },
    };
    [this.node] = (await startNodes([name], () => ({ config: { dataDir }, parts, cluster }))).nodes;
  }

  async stopAgent(): Promise<void> {
    await this.node[Symbol.asyncDispose]();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.stopAgent();
    for (const id of await this.parts.blocks.active()) await this.parts.blocks.abort(id);
    await Deno.remove(this.dataDir, { recursive: true });
  }
}

Deno.test("after an interrupted move, a workload starts where its mirrored volume is", async (t) => {
  const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
  const network = new Set<MemoryBlockStore>();
  await using n1 = new Machine("n1", network),
    n2 = new Machine("n2", network),
    n3 = new Machine("n3", network);
  await n1.startAgent();
  for (const machine of [n2, n3]) await machine.startAgent(n1);
  const { cluster: { core }, volumeRecords } = n1.node.running;
  await until(
    "all have joined",
    () =>
      [n1, n2, n3].every(({ node }) =>
        node.running.cluster.core.nodes().filter(({ header }) => header).length === 3
      ),
  );
  let [from, to] = [n2, n3], volume = "pg", count = 1, rows = 0;
  const template = () => ({
    imageRef: "db:1",
    memory: 64,
    volumeCopies: 2,
    volumeMinCopies: 1,
    mounts: [{ type: "volume" as const, source: volume, target: "/data", sizeBytes: BigInt(MIN_COPY_BYTES) }],
  });
  const files = () => `${from.dataDir}/volumes/${volume}/data`;
  const runsOn = async (machine: Machine) => {
    if (machine === to) [from, to] = [to, from];
    await until(
      `it runs only on ${from.name}`,
      async () =>
        (await from.parts.engine.list()).filter(({ status }) => status === "running").length === count &&
        (await to.parts.engine.list()).length === 0 &&
        core.list().filter(({ nodeName, workload }) =>
          nodeName === from.name && workload.status === "running"
        ).length === count,
    );
    assert.equal(readdirSync(files()).length, rows);
  };
  /** Moves the workload, and calls `fault` when the register has changed. Without `givesBack`, the new node fails to undo that. */
  const move = async (
    fault: (client: AbortController, signal: AbortSignal) => Promise<unknown>,
    { givesBack = false } = {},
  ) => {
    const { takeovers, takeovers: { switchOver, switchBack }, parts: { identity: { nodeId } } } = to;
    await until(
      "the copy is in sync",
      () => isInSyncOn(volumeRecords.registers(volume)[0], nodeId) && core.unreachable([nodeId]).length === 0,
    );
    Deno.writeTextFileSync(`${files()}/${rows++}`, "row");
    const client = new AbortController();
    let hasEnded = false;
    takeovers.switchOver = async (switched, options) => {
      await switchOver.call(takeovers, switched, options);
      await fault(client, options.signal);
    };
    takeovers.switchBack = async (switched) => {
      if (givesBack) await switchBack.call(takeovers, switched);
      hasEnded = true;
    };
    const request = { id: core.list()[0].workload.id, to: to.name, minUptimeMs: 0 };
    const error = await Array.fromAsync(
      clientOf(n1.node, ClusterAdminService).move(request, { signal: client.signal }),
    ).then(() => assert.fail("it has moved"), String);
    await until(`the new node has given up after ${error}`, () => hasEnded);
    Object.assign(takeovers, { switchOver, switchBack });
  };
  const fail = () => Promise.reject(new Error("a deliberate failure"));
  // No other node has the configuration of this workload.
  const { id } = await clientOf(n1.node, ClusterService).spawn({ ...template(), node: from.name });
  await runsOn(from);

  await step("the client goes away, as when a hand-over is cut off", async () => {
    await move((client, signal) => {
      client.abort();
      return until("the new node has noticed", () => signal.aborted);
    }, { givesBack: true });
    await runsOn(from);
  });

  await step("the new node cannot give the volume back", async () => {
    await move(fail);
    await runsOn(to);
  });

  await step("both agents end between the register's change and the start", async () => {
    await move(() => from.stopAgent().then(fail));
    await to.stopAgent();
    for (const machine of [to, from]) await machine.startAgent(n1);
    await runsOn(to);
  });

  await step("the new node stays away", async () => {
    to.node.running.placement.local.start = new Proxy(to.node.running.placement.local.start, {
      apply: (start, local, args) => args[1].isReturning ? fail() : Reflect.apply(start, local, args),
    });
    await move(fail);
    await to.stopAgent();
    await runsOn(from);
    await to.startAgent(n1);
  });

  await step("the volume of a group is not given back", async () => {
    await clientOf(n1.node, ClusterService).stop({ id });
    [volume, count, rows] = ["shop_files", 2, 0];
    const health = { test: ["CMD", "true"], startIntervalMs: 1_000 };
    const services = ["db", "web"].map((name) => ({ name, template: { ...template(), health } }));
    await Array.fromAsync(clientOf(n1.node, AppService).deploy({ application: { name: "shop", services } }));
    await runsOn((await n2.parts.engine.list()).length > 0 ? n2 : n3);
    await move(fail);
    await runsOn(to);
  });
});
