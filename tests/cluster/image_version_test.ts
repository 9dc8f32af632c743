import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ScheduleService } from "../../proto/gen/hypercore/v1/schedule_pb.ts";
import { cannot } from "../../runtime/lib/errors.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { clientOf, startNodes, type TestNode } from "./nodes.ts";
import { until } from "../support/until.ts";

const [OLD, NEW] = ["a", "b"].map((digit) => `sha256:${digit.repeat(64)}`);
const REQUEST = create(VmSpawnRequestSchema, { imageRef: "web:1", memory: 64 });

const listed = ({ running }: TestNode) =>
  running.calls.list().states.flatMap(({ workloads }) => workloads.map((each) => each.sourceRequest!));

Deno.test("a moved workload keeps its image version, which clients give only in the image's name", async () => {
  await using cluster = await startNodes(["n1", "n2"]);
  const [n1, n2] = cluster.nodes;
  for (const { engine } of cluster.nodes) engine.digests.set("web:1", OLD);
  const { id } = await n1.running.calls.spawn({ ...REQUEST, node: "n1" });
  assert.deepEqual(listed(n1).map(({ imageDigest }) => imageDigest), [OLD]);
  for (const { engine } of cluster.nodes) engine.digests.set("web:1", NEW);
  await until("n2 knows it", () => listed(n2).length === 1);
  const move = await fetch(
    `http://127.0.0.1:${n2.running.apiAddress.port}/hypercore.v1.ClusterAdminService/Move`,
    {
      method: "POST",
      headers: { "content-type": "application/connect+json" },
      body: envelope({ id, to: "n2", minUptimeMs: 0 }),
    },
  );
  assert.match(await move.text(), /"moved"/);
  assert.equal((await n2.engine.get(id)).imageDigest, OLD);
  assert.deepEqual(listed(n2).map(({ imageRef, imageDigest }) => [imageRef, imageDigest]), [["web:1", OLD]]);
  const fresh = await n1.running.calls.spawn({ ...REQUEST, node: "n2" });
  assert.equal(
    (await n2.engine.get(fresh.id)).imageDigest,
    NEW,
    "a new workload runs what the tag stands for",
  );

  // Policies would see only the tag.
  const request = { ...REQUEST, imageDigest: OLD };
  const refusal = /image_digest .*: give it in image_ref/;
  await assert.rejects(n1.running.calls.spawn(request), refusal);
  await assert.rejects(clientOf(n1, ScheduleService).create({ cron: "0 3 * * *", request }), refusal);
  const deploy = (template: typeof request) => {
    const application = { name: "shop", services: [{ name: "web", template }] };
    return Array.fromAsync(clientOf(n1, AppService).deploy({ application, dryRun: true }));
  };
  await assert.rejects(deploy(request), refusal);
  await deploy({ ...request, imageRef: `web@${OLD}` });
  await deploy({ ...request, imageRef: "hypercore.internal/shop/web" });
});

Deno.test("a revision keeps its image version although a late write has replaced its rollout's record", async () => {
  await using cluster = await startNodes(["n1"]);
  const [n1] = cluster.nodes;
  const { engine, running: { records } } = n1;
  engine.digests.set("web:1", OLD).set("web:2", NEW);
  let exitCode = 0;
  engine.onExec = withoutShell(() => ({ output: "", exitCode }));
  const apps = clientOf(n1, AppService);
  const deploy = (imageRef: string) => {
    const template = { imageRef, memory: 64, health: { test: ["CMD", "true"], retries: 100 } };
    return Array.fromAsync(
      apps.deploy({ application: { name: "shop", services: [{ name: "web", template }] } }),
    );
  };
  await deploy("web:1");
  const finished = records.get("app-rollout/shop")!.value!;
  exitCode = 1;
  const update = deploy("web:2");
  await until("the new replica exists", () => listed(n1).some(({ imageDigest }) => imageDigest === NEW));
  // The node that controls the application between rollouts can write this before it hears of the update.
  await records.put("app-rollout/shop", finished);
  exitCode = 0;
  await update;
  const { images } = await apps.listServiceImages({ application: "shop" });
  assert.deepEqual(images.map(({ digest }) => digest), [NEW]);
});

Deno.test("a spawn falls back to a node that has the image, also if its offer is late", async () => {
  let delay = Promise.resolve();
  const images = (present: boolean) => ({
    pull: () => Promise.reject(cannot("pull image", "not-found", "not found")),
    load: () => Promise.resolve([]),
    ensure: () => Promise.resolve(),
    resolve: () => Promise.reject(new Error("no registry is asked")),
    remove: () => Promise.resolve(),
    list: () => Promise.reject(new Error("an offer must not read the manifests of images")),
    names: async () =>
      present ? await delay.then(() => [{ name: "docker.io/library/web:1", digest: OLD }]) : [],
  });
  await using cluster = await startNodes(["n1", "n2", "n3"], (name) => ({
    parts: { images: images(name === "n3") },
  }));
  const [n1, n2, n3] = cluster.nodes;
  for (const { engine } of [n1, n2]) engine.images = new Set();
  // With a workload of the same image, n3 is the last candidate for spreading.
  await n3.running.calls.spawn({ ...REQUEST, node: "n3" });
  delay = new Promise((resolve) => {
    for (const { engine } of [n1, n2]) {
      const create = engine.create.bind(engine);
      engine.create = (...args) => create(...args).finally(resolve);
    }
  });
  const { node } = await n1.running.calls.spawn({ ...REQUEST, spread: "node" });
  assert.equal(node, "n3");
  n3.engine.images = new Set();
  await assert.rejects(n1.running.calls.spawn(REQUEST), /Cannot pull image "web:1": not found/);
});

/** Encodes a message of a Connect stream. */
function envelope(message: unknown): Uint8Array<ArrayBuffer> {
  const body = new TextEncoder().encode(JSON.stringify(message));
  const bytes = new Uint8Array(5 + body.length);
  new DataView(bytes.buffer).setUint32(1, body.length);
  bytes.set(body, 5);
  return bytes;
}
