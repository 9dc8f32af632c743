import assert from "node:assert/strict";
import { fromJson, type JsonObject } from "@bufbuild/protobuf";
import { ApplicationSchema, AppService, type RolloutEvent } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { Allowlist } from "../../../runtime/access/allowlist.ts";
import { withoutShell } from "../../../runtime/testing/memory_engine.ts";
import { until } from "../../support/until.ts";
import { clientOf, fakeMachine, isolate, startNodes } from "../../cluster/nodes.ts";

async function succeeds(stream: AsyncIterable<RolloutEvent>): Promise<void> {
  const { event } = (await Array.fromAsync(stream)).at(-1)!;
  assert.equal(event.case === "outcome" && event.value.problem, "");
}

function service(imageRef: string, template: JsonObject = {}, more: JsonObject = {}): JsonObject {
  const common = { imageRef, exceedsDefaults: true, health: { test: ["CMD", "true"] } };
  return { name: imageRef.split(":")[0], template: { ...common, ...template }, ...more };
}

function joining(
  imageRef: string,
  owner: string,
  { isGlobal = false, ...template }: JsonObject = {},
): JsonObject {
  const dependsOn = [{ service: owner, condition: "started" }];
  return service(imageRef, { networkMode: `service:${owner}`, ...template }, { dependsOn, isGlobal });
}

function volume(source: string): JsonObject {
  return { mounts: [{ type: "volume", source, target: "/data" }] };
}

Deno.test("replicas run on each node, or beside the one whose network they join", async (t) => {
  const images = { ...fakeMachine().images, resolve: () => Promise.resolve(`sha256:${"0".repeat(64)}`) };
  await using cluster = await startNodes(["n1", "n2", "n3"], () => ({ isEnrolled: true, parts: { images } }));
  const { nodes } = cluster, { core } = nodes[0].running.cluster;
  const apps = clientOf(nodes[0], AppService), admin = clientOf(nodes[0], ClusterAdminService);
  const deploy = (name: string, ...services: JsonObject[]) =>
    succeeds(apps.deploy({ application: fromJson(ApplicationSchema, { name, services }) }));
  const replicas = (application: string, name: string) =>
    core.replicas(application).map(({ nodeName, workload }) => ({
      ...workload,
      ...workload.sourceRequest!,
      nodeName,
    }))
      .filter(({ replica }) => replica!.service === name).sort((a, b) => a.nodeName < b.nodeName ? -1 : 1);
  const agents = () => replicas("watch", "agent");
  const agentsOn = (names: string) =>
    until(`the agents run on ${names}`, async () => {
      const [{ status, services }] = (await apps.list({ application: "watch" })).applications;
      return status === "running" && services[0].replicas === agents().length &&
        agents().map(({ nodeName }) => nodeName).join() === names;
    }, 90_000);
  const agent = (tag: number) =>
    service(`agent:${tag}`, { hostNamespaces: ["pid"], ...volume("watch_data") }, { isGlobal: true });
  const watch = (tag: number) =>
    deploy("watch", agent(tag), joining("helper:1", "agent", { isGlobal: true }));
  /** At each start of an agent, the number of others that existed. */
  const others: number[] = [];
  for (const { engine } of nodes) {
    engine.onExec = withoutShell();
    const { create } = engine;
    engine.create = async (spec, options) => {
      const all = (await Promise.all(nodes.map((node) => node.engine.list()))).flat();
      if (spec.image.startsWith("agent:")) {
        others.push(all.filter(({ image }) => image.startsWith("agent:")).length);
      }
      return await create.call(engine, spec, options);
    };
  }

  await t.step("a global service needs the consent of each open node", async () => {
    await admin.cordon({ node: "n3", cordoned: true });
    await new Allowlist(nodes[0]).add(["host-pid"]);
    await assert.rejects(watch(1), /n2.*hypercore node allow app:\S+:host-pid/);
    await new Allowlist(nodes[1]).add(["host-pid"]);
    await watch(1);
    await agentsOn("n1,n2");
    await assert.rejects(
      succeeds(apps.scale({ application: "watch", replicas: { agent: 2 } })),
      /it is global/,
    );
  });

  await t.step("a further node gets a replica once it allows that", async () => {
    const before = agents().map(({ id }) => id);
    await admin.cordon({ node: "n3", cordoned: false });
    await until(
      "the lack is reported",
      async () => /node "n3" has not started it/.test((await apps.list({})).applications[0].troubles.join()),
    );
    await new Allowlist(nodes[2]).add(["host-pid"]);
    await agentsOn("n1,n2,n3");
    assert.deepEqual(agents().slice(0, 2).map(({ id }) => id), before);
  });

  const volumes = () => agents().map(({ mounts }) => mounts[0].source), ownVolumes = volumes();

  await t.step("an update stops one node at a time, and each keeps its volume", async () => {
    others.length = 0;
    await watch(2);
    assert.deepEqual(others, [2, 2, 2]);
    assert.equal(new Set(ownVolumes).size, 3);
    assert.deepEqual(volumes(), ownVolumes);
  });

  const together = async () => {
    await until("the old replicas have stopped", () => core.replicas("media").length === 2);
    const [[vpn], [app]] = ["vpn", "app"].map((name) => replicas("media", name));
    assert.deepEqual([app.nodeName, app.networkMode], [vpn.nodeName, `container:${vpn.id}`]);
    return vpn;
  };

  await t.step("a network's owner is updated beside the data of those that join it", async () => {
    const app = joining("app:1", "vpn", volume("media_data"));
    await deploy("media", service("vpn:1", { constraints: ["node.name=n2"] }), app);
    await deploy("media", service("vpn:2"), app);
    const application = fromJson(ApplicationSchema, {
      name: "media",
      services: [joining("job:1", "vpn")],
    });
    const job = await apps.run({ application });
    assert.equal(job.node, "n2");
    await nodes[0].running.calls.stop(job.id, {});
    assert.equal((await together()).nodeName, "n2");
  });

  await t.step("a drain moves them together, and stops the global replicas", async () => {
    await assert.rejects(Array.fromAsync(admin.move({ id: agents()[0].id })), /its service is global/);
    await Deno.mkdir(`${nodes[1].dataDir}/volumes/media_data/data`, { recursive: true });
    const steps = await Array.fromAsync(admin.drain({ node: "n2" }));
    assert.deepEqual(steps.filter(({ step }) => step === "failed"), []);
    assert.notEqual((await together()).nodeName, "n2");
    await agentsOn("n1,n3");
  });

  await t.step("a rollback skips changes of nodes, and a node finds its volume again", async () => {
    await admin.cordon({ node: "n2", cordoned: false });
    await succeeds(apps.rollback({ application: "watch", acceptsLaterData: true }));
    await agentsOn("n1,n2,n3");
    assert.deepEqual(agents().map(({ imageRef }) => imageRef), Array(3).fill("agent:1"));
    assert.deepEqual(volumes(), ownVolumes);
  });

  await t.step("services without volumes move together too", async () => {
    await deploy("media", service("vpn:2"), joining("app:2", "vpn"));
    await Array.fromAsync(admin.move({ id: (await together()).id, to: "n2" }));
    assert.equal((await together()).nodeName, "n2");
  });

  await t.step("a removal deletes the volumes of all nodes", async () => {
    await succeeds(apps.remove({ application: "watch", removeVolumes: true }));
    await until(
      "they are gone",
      () => ownVolumes.every((name) => nodes[0].running.volumeRecords.holders(name).length === 0),
    );
  });

  await t.step("services that share a network fail over together", async () => {
    isolate(nodes[1], [nodes[0], nodes[2]]);
    await until(
      "they have left n2",
      () => core.replicas("media").every(({ nodeName }) => nodeName !== "n2"),
      180_000,
    );
    await together();
  });
});
