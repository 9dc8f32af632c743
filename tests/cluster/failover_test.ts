import assert from "node:assert/strict";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { NodeService } from "../../proto/gen/hypercore/v1/node_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { clientOf, isolate, startNodes, type TestNode, type TestNodeOptions } from "./nodes.ts";

const KEY = new Uint8Array(32).fill(1);
const ENV = ["PASSWORD=s3cret"];

/** Waits until one of the nodes runs a workload, and checks that it has its secret. Returns that node. */
async function runsOnOneOf(nodes: readonly TestNode[], id: string): Promise<TestNode> {
  const runs = ({ running }: TestNode) =>
    running.cluster.core.list().some(({ isSelf, workload }) =>
      isSelf && workload.id === id && workload.status === "running"
    );
  const node = await until(`${id} runs`, () => nodes.find(runs));
  assert.ok(JSON.stringify(await node.engine.spec(id)).includes(ENV[0]));
  return node;
}

function untilRecordsAgree(nodes: readonly TestNode[]): Promise<unknown> {
  const digests = () => new Set(nodes.map(({ running }) => running.records.table.digest));
  return until("all have the same records", () => digests().size === 1);
}

function storedOn({ running }: TestNode): string[] {
  return running.records.list("request/").map(({ key }) => key);
}

Deno.test("by default a failed node's replica starts elsewhere, with its environment", async () => {
  await using cluster = await startNodes(
    ["n1", "n2", "n3"],
    () => ({ isEnrolled: true, cluster: { key: KEY } }),
  );
  const { nodes } = cluster;
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const template = { imageRef: "web:1", memory: 64, env: ENV, health: { test: ["CMD", "true"] } };
  const application = { name: "shop", services: [{ name: "web", template }] };
  await Array.fromAsync(clientOf(nodes[0], AppService).deploy({ application }));
  const [{ workload: { id } }] = nodes[0].running.cluster.core.replicas("shop");
  const failed = await runsOnOneOf(nodes, id);
  const others = nodes.filter((node) => node !== failed);
  await untilRecordsAgree(nodes);
  await until(
    "the others know it",
    () => others.every(({ running }) => running.cluster.core.list().length > 0),
  );
  isolate(failed, others);
  await runsOnOneOf(others, id);
  assert.deepEqual(nodes.flatMap(storedOn), []);
});

Deno.test("a node counts as failed in commands as soon as it does for a failover, before Serf notices", async () => {
  await using cluster = await startNodes(["n1", "n2"]);
  const [n1, n2] = cluster.nodes, { core, membership } = n1.running.cluster;
  const admin = clientOf(n1, ClusterAdminService);
  const seen = async () => [
    (await admin.members({})).members.find(({ name }) => name === "n2")?.status,
    (await clientOf(n1, NodeService).info({})).membersAlive,
  ];
  assert.deepEqual(await seen(), ["alive", 2]);
  await assert.rejects(admin.forceLeave({ node: "n2" }), /it is alive/);
  const nodes = core.nodes.bind(core), left: string[] = [];
  core.nodes = () =>
    nodes().map((node) => node.id === n2.identity.nodeId ? { ...node, life: "stale" } : node);
  membership.serf.forceLeave = (name) => Promise.resolve(void left.push(name));
  assert.deepEqual(await seen(), ["failed", 1]);
  await admin.forceLeave({ node: "n2" });
  assert.deepEqual(left, ["n2"]);
});

Deno.test("rule 4f: a workload returns after an outage of all nodes, and after a revocation", async () => {
  await using undo = new AsyncDisposableStack();
  const options = new Map<string, TestNodeOptions>();
  for (const name of ["n1", "n2", "n3"]) {
    const dataDir = await Deno.makeTempDir({ prefix: "hc-kept-" });
    undo.defer(() => Deno.remove(dataDir, { recursive: true }));
    const parts = { identity: memoryIdentity() };
    options.set(name, { isEnrolled: true, cluster: { key: KEY, respawn: true }, config: { dataDir }, parts });
  }
  const start = async (names: string[]) =>
    undo.use(await startNodes(names, (name) => options.get(name)!)).nodes;
  const first = await start(["n1", "n2", "n3"]);
  const request = { imageRef: "web:1", name: "web", env: ENV };
  for (const node of ["n1", "n2"]) {
    await first[2].call("hypercore.v1.ClusterAdminService/Cordon", { node, cordoned: true });
  }
  const id = String((await first[2].call("cluster.services.api.ClusterService/Spawn", request)).id);
  for (const node of ["n1", "n2"]) {
    await first[2].call("hypercore.v1.ClusterAdminService/Cordon", { node, cordoned: false });
  }
  await until("all have its request", () => first.every((node) => storedOn(node).length === 1));
  // n3 stops last, so the others never learn that it has left.
  for (const { running } of first) await running[Symbol.asyncDispose]();

  const nodes = await start(["n1", "n2"]);
  const listed = () =>
    nodes[0].running.cluster.view.list().states.flatMap(({ node, workloads }) =>
      workloads.map(({ status, sourceRequest }) => `${sourceRequest!.env} ${status} on ${node!.name}`)
    );
  await until("it is listed", () => listed().join() === "PASSWORD=*** unreachable on n3");
  await runsOnOneOf(nodes, id);
  const primary = await until(
    "only the new node's request remains",
    () =>
      nodes.find(({ identity }) =>
        nodes.every((node) => storedOn(node).join() === `request/${identity.nodeId}/0`)
      ),
  );
  await runsOnOneOf([primary], id);
  const last = nodes.find((node) => node !== primary)!;

  await primary.running[Symbol.asyncDispose]();
  for (const node of ["n3", primary.name]) {
    await last.call("hypercore.v1.ClusterAdminService/Revoke", { node });
  }
  await runsOnOneOf([last], id);
  await last.call("cluster.services.api.ClusterService/Stop", { id });
  await until("no request remains", () => storedOn(last).length === 0);
});
