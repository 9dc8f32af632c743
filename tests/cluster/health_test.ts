import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { callContext, clientOf, startNodes, type TestNode } from "./nodes.ts";

const { signal } = new AbortController();

Deno.test("every node routes only to healthy workloads, and a move waits for the new instance", async () => {
  await using cluster = await startNodes(["n1", "n2", "n3"]);
  const [n1, n2, n3] = cluster.nodes;
  const exitCodes = new Map([[n2, 1], [n3, 1]]);
  for (const node of [n2, n3]) {
    node.engine.healthchecks.set("web:1", { args: ["check"] });
    node.engine.onExec = withoutShell(() => ({ output: "", exitCode: exitCodes.get(node)! }));
  }
  const mayCheck = Promise.withResolvers<void>(), exec = n2.engine.exec.bind(n2.engine);
  n2.engine.exec = (...args) => mayCheck.promise.then(() => exec(...args));
  const health = { intervalMs: 1_000, startIntervalMs: 1_000, retries: 1 };
  const request = { imageRef: "web:1", memory: 64, node: "n2", ports: { 80: 8080 }, health };
  const { id } = await n1.running.calls.spawn(create(VmSpawnRequestSchema, request));
  const seen = () => {
    const { routes, outages = [] } = n1.running.cluster.routes.group(id);
    return routes.length > 0 ? "served" : outages[0]?.reason;
  };
  const healthSeen = () => n1.running.cluster.core.list()[0].workload.health;
  // Only takes effect after the next line.
  mayCheck.resolve();
  assert.equal(seen(), "has not passed its health check yet");
  await until("it is unhealthy", () => healthSeen() === "unhealthy");
  await until("it is served all the same", () => seen() === "served");
  exitCodes.set(n2, 0);
  await until("it is healthy", () => healthSeen() === "healthy");

  const move = () =>
    Array.fromAsync(
      n1.running.methods(ClusterAdminService).move(
        { id, to: "n3" } as never,
        callContext(signal),
      ) as AsyncIterable<unknown>,
    );
  await assert.rejects(move(), /it is unhealthy on node "n3": exit code 1/);
  assert.deepEqual([(await n2.engine.list()).length, (await n3.engine.list()).length], [1, 0]);
  assert.equal(seen(), "served");
  exitCodes.set(n3, 0);
  await move();
  assert.deepEqual([(await n2.engine.list()).length, (await n3.engine.list()).length], [0, 1]);
  await until("it is served from there", () => seen() === "served");
});

Deno.test("a workload without a health check has moved only once it keeps running", async (t) => {
  await using cluster = await startNodes(["n1", "n2"]);
  const [n1, n2] = cluster.nodes;
  const admin = clientOf(n1, ClusterAdminService);
  const spawn = async (fields: object) => {
    const request = { imageRef: "web:1", memory: 64, node: "n1", ports: { 80: 8080 }, ...fields };
    return (await n1.running.calls.spawn(create(VmSpawnRequestSchema, request))).id;
  };
  const pidOn = async ({ engine }: TestNode, id: string) =>
    (await engine.list()).find((each) => each.id === id && each.status === "running")?.pid;
  /** Lets the workload crash on n2 whenever it runs there, until the result is disposed of. */
  const crashing = (id: string) => {
    const timer = setInterval(() => pidOn(n2, id).then((pid) => pid && n2.engine.exit(id, 3)), 20);
    return { [Symbol.dispose]: () => clearInterval(timer) };
  };
  const minUptimeMs = 60_000;

  await t.step("the old instance serves until then, and stays if the new one crashes", async () => {
    const id = await spawn({});
    const pid = await pidOn(n1, id);
    await until("n2 knows the old instance", () => n2.running.cluster.core.routes().length === 1);
    using undo = new DisposableStack();
    await assert.rejects(async () => {
      for await (const { step } of admin.move({ id, minUptimeMs })) {
        if (step !== "started") continue;
        assert.deepEqual(n2.running.cluster.core.routes().map(({ target }) => target.kind), ["node"]);
        undo.use(crashing(id));
      }
    }, /it is unhealthy on node "n2": .*exit code 3/);
    assert.deepEqual([await pidOn(n1, id), await n2.engine.list()], [pid, []]);
    undo.dispose();
    await Array.fromAsync(admin.move({ id, minUptimeMs: 200 }));
    assert.deepEqual(await n1.engine.list(), []);
    assert.deepEqual(n2.running.cluster.core.routes().map(({ target }) => target.kind), ["local"]);
  });

  await t.step("one with a volume returns with its latest data, also to a drained node", async () => {
    const id = await spawn({ mounts: [{ type: "volume", source: "pg", target: "/data" }] });
    const data = ({ dataDir }: TestNode) => `${dataDir}/volumes/pg/data`;
    // The test engine mounts nothing, which would create the directory.
    await Deno.mkdir(data(n1));
    using undo = new DisposableStack();
    let last = "";
    for await (const { step, detail } of admin.drain({ node: "n1", minUptimeMs })) {
      last = `${step}: ${detail}`;
      if (step !== "started") continue;
      await Deno.writeTextFile(`${data(n2)}/row`, "confirmed");
      undo.use(crashing(id));
    }
    assert.match(last, /^failed: .*unhealthy on node "n2": .*exit code 3.*; it runs on node "n1" again$/);
    assert(await pidOn(n1, id));
    assert.equal(await Deno.readTextFile(`${data(n1)}/row`), "confirmed");
    assert(n1.running.placement.local.isCordoned);
  });
});
