import assert from "node:assert/strict";
import { memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { ClusterAdminService, type MoveEvent } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { until } from "../support/until.ts";
import { callContext, startNodes, type TestNode } from "./nodes.ts";

const SPAWN = "cluster.services.api.ClusterService/Spawn";
const STOP = "cluster.services.api.ClusterService/Stop";
const REMOVE = "hypercore.v1.VolumeService/Remove";

/** Starts a workload with a volume. Returns the name of its node, and stops it. */
async function runOnce(
  via: TestNode,
  volume: string,
  fields: Record<string, unknown> = {},
): Promise<unknown> {
  const { id, node } = await spawn(via, volume, fields);
  await via.call(STOP, { id });
  return node;
}

function spawn(via: TestNode, volume: string, fields: Record<string, unknown> = {}) {
  const mounts = [{ type: "volume", source: volume, target: "/data" }];
  return via.call(SPAWN, { imageRef: "db:1", mounts, ...fields });
}

async function volumes(via: TestNode) {
  const { volumes = [] } = await via.call("hypercore.v1.VolumeService/List", {});
  return (volumes as Record<string, string>[]).map(({ name, node, usedBy, problem }) => {
    return [name, node, problem ?? (usedBy === undefined ? "free" : "used")].join(" ");
  });
}

const names = ["n1", "n2", "n3"];

Deno.test("a workload runs only where the data of its volume is, through any node", async () => {
  const identities = new Map(names.map((name) => [name, memoryIdentity()]));
  const dirs = new Map<string, string>();
  await using stack = new AsyncDisposableStack();
  for (const name of names) {
    const dir = await Deno.makeTempDir({ prefix: "hc-volumes-" });
    stack.defer(() => Deno.remove(dir, { recursive: true }));
    dirs.set(name, dir);
  }
  const start = (order: readonly string[]) =>
    startNodes(order, (name) => ({
      config: { dataDir: dirs.get(name)! },
      parts: { identity: identities.get(name)! },
    }));
  const before = `${dirs.get("n3")}-before`;
  stack.defer(() => Deno.remove(before, { recursive: true }));
  {
    await using cluster = await start(names);
    await new Deno.Command("cp", { args: ["-a", dirs.get("n3")!, before] }).output();
    const [n1, n2, n3] = cluster.nodes;
    assert.equal(await runOnce(n1, "pg", { node: "n2" }), "n2");
    for (const node of cluster.nodes) assert.equal(await runOnce(node, "pg"), "n2");
    await assert.rejects(spawn(n1, "pg", { node: "n3" }), /volume "pg" on another node: its data is on "n2"/);

    const { id } = await spawn(n3, "pg", { name: "db" });
    await assert.rejects(spawn(n1, "pg"), /the volume "pg" belongs to/);
    await assert.rejects(n1.call(REMOVE, { name: "pg" }), /workload .* uses it/);
    assert.deepEqual(await volumes(n3), ["pg n2 used"]);
    await n1.call(STOP, { id });

    const racing = await Promise.allSettled(
      cluster.nodes.map((node) => spawn(node, "new", { node: node.name })),
    );
    assert.equal(racing.filter(({ status }) => status === "fulfilled").length, 1);
    for (const result of racing) {
      if (result.status === "fulfilled") await n1.call(STOP, { id: result.value.id });
    }
    assert.equal((await volumes(n1)).filter((volume) => volume.startsWith("new ")).length, 1);
    await n1.call(REMOVE, { name: "new" });
    assert.deepEqual(await volumes(n2), ["pg n2 free"]);

    // A drain must not report success while that volume stays.
    for (const { running } of [n1, n2]) {
      const steps = running.methods(ClusterAdminService).drain(
        { node: "n2" } as never,
        callContext(new AbortController().signal),
      );
      assert.deepEqual(
        await Array.fromAsync(steps as AsyncIterable<MoveEvent>, ({ id, step }) => `${id} ${step}`),
        ["pg failed"],
      );
    }
    await n1.call("hypercore.v1.ClusterAdminService/Cordon", { node: "n2", cordoned: false });
  }
  // n3 gets its data directory from before the volume existed, and n2 has lost the data.
  await Deno.remove(dirs.get("n3")!, { recursive: true });
  await Deno.rename(before, dirs.get("n3")!);
  await Deno.mkdir(before);
  await Deno.remove(`${dirs.get("n2")}/volumes`, { recursive: true });
  await using cluster = await start(["n3", "n1", "n2"]);
  const [n3, n1] = cluster.nodes;
  await until("n3 knows the volume again", async () => (await volumes(n3)).length === 1);
  assert.deepEqual(await volumes(n1), ["pg n2 its data is missing"]);
  for (const node of cluster.nodes) {
    await assert.rejects(spawn(node, "pg"), /volume "pg": its data is missing on this node/);
    await assert.rejects(
      spawn(node, "pg", { node: "n3" }),
      /volume "pg" on another node: its data is on "n2"/,
    );
  }
  await n1.call(REMOVE, { name: "pg", lost: true });
  await until("n3 knows that the volume is gone", async () => (await volumes(n3)).length === 0);
  const { answers } = await n3.call("hypercore.v1.LossService/Check", {});
  assert.match(JSON.stringify(answers), /Data was lost: pg was discarded/);
  assert.equal(await runOnce(n3, "pg", { node: "n3" }), "n3");
});
