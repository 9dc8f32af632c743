import assert from "node:assert/strict";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { sleep } from "../../runtime/lib/async.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes } from "./nodes.ts";

const SPAWN = "cluster.services.api.ClusterService/Spawn";

Deno.test("a single workload is updated like a service, and continues if that fails", async () => {
  await using cluster = await startNodes(["n1", "n2"]);
  const { nodes } = cluster;
  const [n1, n2] = nodes;
  const apps = clientOf(n2, AppService);
  for (const { engine } of nodes) {
    engine.onExec = withoutShell();
    engine.images = new Set(["web:1", "web:2"]);
  }
  /** Updates the workload "web". Returns its problem. */
  const update = async (imageRef: string) => {
    for await (const { event } of apps.update({ id: "web", imageRef })) {
      if (event.case === "outcome") return event.value.problem;
    }
  };
  const running = async () => {
    const all = (await Promise.all(nodes.map(({ engine }) => engine.list()))).flat();
    return all.filter(({ status }) => status === "running").map(({ id, image }) => `${id} ${image}`);
  };
  const health = { test: ["CMD", "true"] };
  const env = ["SECRET=1"];
  const request = { imageRef: "web:1", name: "web", memory: 64, node: "n1", env, health };
  const { id } = await n1.call(SPAWN, request) as { id: string };
  await until("n2 knows the workload", () => n2.running.cluster!.core.find("web").kind === "found");

  assert.match((await update("web:3"))!, /Cannot pull image "web:3"/);
  assert.deepEqual(await running(), [`${id} web:1`]);
  assert.equal(await update("web:2"), "");
  await until("only the new version runs", async () => {
    const all = await running();
    return all.length === 1 && all[0].endsWith(" web:2") && !all[0].startsWith(id);
  });
  const [{ revisions, services }] = (await apps.list({ application: "web" })).applications;
  assert.deepEqual(revisions.map(({ cause, status }) => [cause, status]), [
    ["update web", "serving"],
    ["update web", "failed"],
    ["spawn", "replaced"],
  ]);
  assert.deepEqual(services.map(({ name, ready }) => [name, ready]), [["web", 1]]);

  const { id: unnamed } = await n1.call(SPAWN, { imageRef: "web:1", memory: 64, node: "n2" }) as {
    id: string;
  };
  await assert.rejects(
    async () => {
      for await (const _event of apps.update({ id: unnamed, imageRef: "web:2" }));
    },
    /its URL contains its id/,
  );
});

Deno.test("two clients update a single workload at the same time through different nodes", async () => {
  await using cluster = await startNodes(["n1", "n2"]);
  const { nodes } = cluster;
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const request = { imageRef: "web:1", name: "web", memory: 64, health: { test: ["CMD", "true"] } };
  await nodes[0].call(SPAWN, request);
  await until("n2 knows the workload", () => nodes[1].running.cluster.core.find("web").kind === "found");
  await Promise.all(nodes.map(async (node, i) => {
    for await (const _event of clientOf(node, AppService).update({ id: "web", imageRef: `web:${i + 2}` }));
  }));
  const [{ revisions }] = (await clientOf(nodes[0], AppService).list({ application: "web" })).applications;
  assert.deepEqual(revisions.map(({ cause }) => cause), ["update web", "update web", "spawn"]);
  await until("one version runs", async () => {
    const all = (await Promise.all(nodes.map(({ engine }) => engine.list()))).flat();
    return all.length === 1 && all[0].image !== "web:1";
  });
});

Deno.test("the first update of a workload with a volume waits until its node has published it as a replica", async () => {
  await using cluster = await startNodes(["n1", "n2"]);
  const [n1, n2] = cluster.nodes;
  for (const { engine } of cluster.nodes) engine.onExec = withoutShell();
  const mounts = [{ type: "volume", source: "notes", target: "/data" }];
  const health = { test: ["CMD", "true"] };
  await n2.call(SPAWN, { imageRef: "web:1", name: "web", memory: 64, node: "n1", mounts, health });
  await Deno.mkdir(`${n1.dataDir}/volumes/notes/data`, { recursive: true });
  // Like a busy node, n1 publishes its changes late.
  const { core, driver } = n1.running.cluster, localChanged = core.localChanged.bind(core);
  const late = sleep(1_000);
  core.localChanged = (_nowMs, state) => {
    void late.then(() => driver.input((nowMs) => localChanged(nowMs, state)));
    return [];
  };
  const events = await Array.fromAsync(clientOf(n2, AppService).update({ id: "web", imageRef: "web:2" }));
  assert.partialDeepStrictEqual(events.at(-1)!.event, { case: "outcome", value: { problem: "" } });
});
