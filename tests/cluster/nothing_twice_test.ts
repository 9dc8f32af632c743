import assert from "node:assert/strict";
import { create, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { REVISION } from "../../agent/apps/store/keys.ts";
import { MemoryFence } from "../../agent/storage/volumes/testing.ts";
import {
  AppRevisionSchema,
  AppService,
  type Plan,
  PlanSchema,
  type RolloutEvent,
  type ServiceSchema,
} from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import type { RecordKey } from "../../agent/cluster/records/core/kinds.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes } from "./nodes.ts";

type ServiceInit = MessageInitShape<typeof ServiceSchema>;

function service(name: string, template = {}, settings = {}): ServiceInit {
  const health = { test: ["CMD", "true"] };
  return { name, template: { imageRef: `${name}:1`, memory: 64, health, ...template }, ...settings };
}

/** Returns the plan of a change once its rollout has succeeded. */
async function planOf(events: AsyncIterable<RolloutEvent>): Promise<Plan> {
  let plan = create(PlanSchema);
  for await (const { event } of events) {
    if (event.case === "plan") plan = event.value;
    if (event.case === "outcome") assert.equal(event.value.problem, "");
  }
  return plan;
}

Deno.test("a service without a restart policy runs once, from its next deploy on", async () => {
  await using cluster = await startNodes(["n1"]);
  const [node] = cluster.nodes;
  const { engine, running: { records } } = node;
  engine.onExec = withoutShell();
  const apps = clientOf(node, AppService);
  const deploy = (...services: ServiceInit[]) =>
    planOf(apps.deploy({ application: { name: "shop", services } }));
  const stateOf = (name: string) =>
    node.running.cluster.core.replicas("shop").map(({ workload }) => workload)
      .find(({ sourceRequest }) => sourceRequest!.replica!.service === name)!;

  // Stores the revision as release 0.5.0 did, before its replica starts.
  await deploy(service("old", {}, { isDisabled: true }));
  const [record] = records.list(REVISION);
  const revision = fromBinary(AppRevisionSchema, records.open(record));
  revision.services[0].service.exitIsFinal = false;
  await records.put(record.key as RecordKey, toBinary(AppRevisionSchema, revision), { isSecret: true });
  await planOf(apps.scale({ application: "shop", replicas: { old: 1 } }));
  const { id } = stateOf("old");
  engine.exit(id, 1);
  await until("it is restarted", () => stateOf("old").restarts === 1 && stateOf("old").status === "running");

  const { changes, notes } = await deploy(service("old"), service("new"));
  assert.deepEqual(changes.map(({ action }) => action), ["configure", "create"]);
  assert.match(notes.join(), /no longer restarted after its program exits: old\. /);
  assert.deepEqual((await deploy(service("old"), service("new"))).notes, []);
  assert.equal(stateOf("old").id, id);
  for (const name of ["old", "new"]) {
    engine.exit(stateOf(name).id, 1);
    await until(`${name} has failed`, () => stateOf(name).status === "failed");
  }
});

Deno.test("a single worker stops before its successor starts, and a server does not", async (t) => {
  await using cluster = await startNodes(["n1", "n2"]);
  const { nodes } = cluster;
  const apps = clientOf(nodes[0], AppService);
  const admin = clientOf(nodes[0], ClusterAdminService);
  const settings: Record<string, [template: object, settings?: object]> = {
    cron: [{}],
    eager: [{}, { startFirst: true }],
    port: [{ ports: { 8080: 80 } }, { dependsOn: [{ service: "listening", condition: "started" }] }],
    labeled: [{ labels: { "traefik.enable": "true" } }],
    listening: [{}],
    metrics: [{}],
    global: [{}, { isGlobal: true }],
  };
  const images = [...Object.keys(settings), "spawned"].map((name) => `${name}:1`);
  /** The images of which a container has started while another one was running. */
  const overlapped = new Set<string>();
  for (const { engine } of nodes) {
    engine.onExec = withoutShell();
    for (const image of images) {
      if (!["listening:1", "metrics:1"].includes(image)) engine.workerImages.add(image);
    }
    const create = engine.create.bind(engine);
    engine.create = async (spec, options) => {
      const engines = spec.image === "global:1" ? [engine] : nodes.map(({ engine }) => engine);
      const all = (await Promise.all(engines.map((each) => each.list()))).flat();
      if (all.some(({ image, status }) => image === spec.image && status === "running")) {
        overlapped.add(spec.image);
      }
      return await create(spec, options);
    };
  }
  const deploy = (version: number) => {
    const services = Object.keys(settings).map((name) =>
      service(name, { ...settings[name][0], env: [`VERSION=${version}`] }, settings[name][1])
    );
    return planOf(apps.deploy({ application: { name: "shop", services } }));
  };
  const instanceOf = (name: string) =>
    nodes[0].running.cluster.core.list().find(({ workload }) =>
      workload.sourceRequest!.imageRef === `${name}:1`
    )!;
  await deploy(1);

  await t.step("in a move", async () => {
    const { template } = service("spawned");
    await nodes[0].call("cluster.services.api.ClusterService/Spawn", template);
    await until("it is listed", () => instanceOf("spawned"));
    const moves = ["cron", "eager", "listening", "metrics", "spawned"].map((name) =>
      Array.fromAsync(admin.move({ id: instanceOf(name).workload.id, minUptimeMs: 1 }))
    );
    await Promise.all(moves);
    assert.deepEqual([...overlapped].sort(), ["eager:1", "listening:1"]);
    overlapped.clear();
  });
  await t.step("in an update, also off a cordoned node", async () => {
    const { nodeName } = instanceOf("cron");
    await admin.cordon({ node: nodeName, cordoned: true });
    const { details } = await deploy(2);
    const workers = ["cron", "metrics", "global"];
    assert.deepEqual(
      details,
      workers.map((name) => `${name} receives no traffic, so it stops before its successor starts`),
    );
    assert.deepEqual([...overlapped].sort(), ["eager:1", "labeled:1", "listening:1", "port:1"]);
    assert.notEqual(instanceOf("cron").nodeName, nodeName);
  });
});

Deno.test("a server without ports keeps running until its successor does, also right after its start", async () => {
  await using cluster = await startNodes(["n1", "n2", "n3"], () => ({
    cluster: { respawn: true },
    parts: { workerFence: new MemoryFence() },
  }));
  const { nodes } = cluster;
  const { core } = nodes[0].running.cluster;
  const runningAtStart: number[] = [];
  for (const { engine } of nodes) {
    const create = engine.create.bind(engine);
    engine.create = async (spec, options) => {
      const all = (await Promise.all(nodes.map(({ engine }) => engine.list()))).flat();
      runningAtStart.push(all.filter(({ status }) => status === "running").length);
      return await create(spec, options);
    };
  }
  await nodes[0].call("cluster.services.api.ClusterService/Spawn", { imageRef: "web:1", memory: 64 });
  const { workload: { id } } = await until("it is listed", () => core.list()[0]);
  for (let moves = 0; moves < 2; moves++) {
    await Array.fromAsync(clientOf(nodes[0], ClusterAdminService).move({ id, minUptimeMs: 1 }));
  }
  assert.deepEqual(runningAtStart, [0, 1, 1]);
});
