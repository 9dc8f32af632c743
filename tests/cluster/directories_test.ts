import assert from "node:assert/strict";
import { fromJson, type JsonObject } from "@bufbuild/protobuf";
import { NodeVolumes } from "../../agent/storage/volumes/node_volumes.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ApplicationSchema, AppService, type RolloutEvent } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, startNodes, type TestNode } from "./nodes.ts";

const SPAWN = "cluster.services.api.ClusterService/Spawn";
const HEALTH = { test: ["CMD", "true"] };
/** States of a container that has exited, before and after its task is deleted. */
const EXITED = ["stopped", "no-task"];

/** Reads a stream of events. Returns the details and warnings of its plan, and its outcome. */
async function follow(stream: AsyncIterable<RolloutEvent>) {
  const events = (await Array.fromAsync(stream)).map(({ event }) => event);
  const { details, warnings } = events.find((event) => event.case === "plan")!.value;
  const { problem = "", volumes = [] } = events.find((event) => event.case === "outcome")?.value ?? {};
  return { details, warnings, problem, volumes };
}

async function succeeds(stream: AsyncIterable<RolloutEvent>) {
  const result = await follow(stream);
  assert.equal(result.problem, "");
  return result;
}

function service(name: string, imageRef: string, template: JsonObject): JsonObject {
  return { name, template: { imageRef, memory: 64, health: HEALTH, ...template } };
}

function shop(...services: JsonObject[]) {
  return { application: fromJson(ApplicationSchema, { name: "shop", services }) };
}

/**
 * Returns the containers of all nodes, such as `db:1 on n2`. Leaves out the broken version once it has exited: it writes
 * nothing, so a rollback does not wait for its removal.
 */
async function containers(nodes: readonly TestNode[]): Promise<string[]> {
  const lists = nodes.map(async ({ name, engine }) =>
    (await engine.list()).filter(({ image, status }) => image !== "db:broken" || !EXITED.includes(status))
      .map(({ image }) => `${image} on ${name}`)
  );
  return (await Promise.all(lists)).flat().sort();
}

Deno.test("a writable folder has one writer at a time, which stays on its node", async (t) => {
  await using stack = new AsyncDisposableStack();
  const dir = await Deno.makeTempDir({ prefix: "hc-folders-" });
  stack.defer(() => Deno.remove(dir, { recursive: true }));
  for (const path of ["db/inner", "single"]) await Deno.mkdir(`${dir}/${path}`, { recursive: true });
  const runtimeCheck = { hasResult: true, failure: undefined as string | undefined };
  const { nodes } = stack.use(
    await startNodes(
      ["n1", "n2", "n3"],
      () => ({ config: { allowedMounts: [dir] }, parts: { runtimeCheck } }),
    ),
  );
  const apps = clientOf(nodes[0], AppService);
  const admin = clientOf(nodes[0], ClusterAdminService);
  /** Each start, with the containers that existed then. */
  const starts: string[] = [];
  for (const { name, engine } of nodes) {
    engine.onExec = withoutShell();
    const { create } = engine;
    engine.create = async (spec, options) => {
      const others = (await containers(nodes)).filter((each) => each.startsWith("db:"));
      starts.push([`${spec.image} on ${name}`, ...others].join(" beside "));
      const container = await create.call(engine, spec, options);
      if (spec.image === "db:broken") setTimeout(() => engine.exit(spec.id, 1));
      return container;
    };
  }
  const directory = (path: string) => ({
    mounts: [{ type: "bind" as const, source: `${dir}/${path}`, target: "/data" }],
  });
  const db = (tag: string, more: JsonObject = {}) =>
    service("db", `db:${tag}`, { ...directory("db"), ...more });

  await succeeds(apps.deploy(shop(db("1"))));
  const home = starts.splice(0)[0].slice(-2);
  const away = nodes.find(({ name }) => name !== home)!.name;
  // Without its folder, the service would go to one of the emptier nodes.
  const filler = { imageRef: "filler:1", node: home, memory: 1024 };
  await nodes[0].call(SPAWN, filler);
  starts.length = 0;
  /** Asserts that these versions have started since the last call, each alone and on the node with the data. */
  const started = async (...tags: string[]) => {
    await until(`${tags} start`, () => starts.length >= tags.length);
    assert.deepEqual(starts.splice(0), tags.map((tag) => `db:${tag} on ${home}`));
  };

  await t.step("a folder that any node could create is used where it has files", async () => {
    const mounts = [{
      type: "bind" as const,
      source: `${dir}/media`,
      target: "/media",
      readOnly: true,
      createSource: true,
    }];
    // The nodes share one disk, so the answers of the others are replaced.
    await Deno.mkdir(`${dir}/media/films`, { recursive: true });
    const { prototype } = NodeVolumes, { findSources } = prototype;
    const { dataDir } = nodes.find(({ name }) => name === home)!;
    using _restore = { [Symbol.dispose]: () => void (prototype.findSources = findSources) };
    prototype.findSources = function (paths) {
      return findSources.call(this, this.taken.dataPath("a").startsWith(`${dataDir}/`) ? paths : []);
    };
    const request = { imageRef: "player:1", memory: 64, mounts, dryRun: true };
    for (const each of nodes) assert.equal((await clientOf(each, ClusterService).spawn(request)).node, home);
  });

  await t.step("in an update, a restart and a rollback, as the plan says", async () => {
    const { details } = await follow(apps.deploy({ ...shop(db("2")), dryRun: true }));
    assert.deepEqual(details, [
      `db stays on ${home}, where its data in ${dir}/db is; it stops before its new version starts`,
    ]);
    await succeeds(apps.deploy(shop(db("2"))));
    await succeeds(apps.deploy({ ...shop(db("2")), recreated: ["db"] }));
    await succeeds(apps.rollback({ application: "shop" }));
    await started("2", "2", "1");
    const [{ services }] = (await apps.list({})).applications;
    assert.deepEqual(services[0].volumes, { [`${dir}/db`]: home });
  });

  await t.step("a dry run finds a folder that no node allows", async () => {
    const web = service("web", "web:1", { mounts: [{ type: "bind", source: "/var/lib", target: "/data" }] });
    await assert.rejects(
      follow(apps.deploy({ ...shop(db("1"), web), dryRun: true })),
      /service "web": no node can run it.*\/var\/lib/,
    );
  });

  await t.step("after a failed update", async () => {
    const broken = db("broken", { restart: "no", health: { test: ["NONE"] } });
    assert.notEqual((await follow(apps.deploy(shop(broken)))).problem, "");
    await started("broken", "1");
    // The next step breaks the runtime, and must not meet this start.
    await until(
      "all nodes list the old version as running",
      () =>
        nodes.every(({ running }) =>
          running.cluster.core.list().some(({ workload: { status, sourceRequest } }) =>
            status === "running" && sourceRequest?.imageRef === "db:1"
          )
        ),
    );
  });

  await t.step("an update stops nothing on a node that could start no replica again", async () => {
    const before = await containers(nodes);
    runtimeCheck.failure = "runc is out of order";
    const problem = await follow(apps.deploy(shop(db("2")))).then(() => "", String);
    const after = await containers(nodes);
    runtimeCheck.failure = undefined;
    assert.match(problem, /runc is out of order/);
    assert.deepEqual(after, before);
  });

  await t.step("under another name, and with a folder inside the first", async () => {
    await succeeds(apps.deploy(shop(service("store", "db:3", directory("db/inner")))));
    await succeeds(apps.deploy(shop(db("4"))));
    await started("3", "4");
  });

  await t.step("after it was scaled to zero or removed", async () => {
    await succeeds(apps.scale({ application: "shop", replicas: { db: 0 } }));
    assert.deepEqual(await containers(nodes), [`filler:1 on ${home}`], "it has stopped when the call ends");
    await succeeds(apps.scale({ application: "shop", replicas: { db: 1 } }));
    await succeeds(apps.remove({ application: "shop", removeVolumes: true }));
    await succeeds(apps.deploy(shop(db("5"))));
    await started("4", "5");
  });

  await t.step("a second replica gets the same folder, with consent", async () => {
    await succeeds(apps.scale({ application: "shop", replicas: { db: 2 }, allowsSharedWrites: true }));
    assert.deepEqual(starts.splice(0), [`db:5 on ${home} beside db:5 on ${home}`]);
    await succeeds(apps.deploy(shop(db("6"))));
    await started("6");
  });

  await t.step("neither a move nor a drain takes it away, but naming another node does", async () => {
    const [id] = (await apps.list({})).applications[0].services[0].workloadIds;
    const reason = new RegExp(
      `${dir}/db is unprotected, and only on node "${home}".*hypercore up --copies 2`,
    );
    await assert.rejects(Array.fromAsync(admin.move({ id, to: away })), reason);
    const steps = await Array.fromAsync(admin.drain({ node: home }));
    assert.match(steps.find((step) => step.id === id && step.step === "failed")!.detail, reason);
    await assert.rejects(
      follow(apps.deploy(shop(db("7")))),
      /is cordoned.*to use the directory of another node/,
    );
    const { warnings } = await succeeds(apps.deploy(shop(db("8", { constraints: [`node.name=${away}`] }))));
    assert.match(warnings[0], new RegExp(`of ${away}; what it wrote on ${home} is not copied`));
    await admin.cordon({ node: home, cordoned: false });
    await succeeds(apps.deploy(shop(db("9"))));
    await succeeds(apps.remove({ application: "shop" }));
    await succeeds(apps.deploy(shop(db("10"))));
    await succeeds(apps.remove({ application: "shop" }));
    const own = starts.splice(0).filter((start) => start.startsWith("db:"));
    assert.deepEqual(own, ["8", "9", "10"].map((tag) => `db:${tag} on ${away}`));
  });

  await t.step("so does a single workload, when it is spawned again or updated", async () => {
    await nodes[0].call(SPAWN, filler);
    starts.length = 0;
    const single = { name: "single", imageRef: "db:1", health: HEALTH, ...directory("single") };
    await nodes[0].call(SPAWN, { ...single, node: home });
    await clientOf(nodes[0], ClusterService).stop({ id: "single" });
    await nodes[0].call(SPAWN, single);
    await succeeds(apps.update({ id: "single", imageRef: "db:2" }));
    await started("1", "1", "2");
  });
});

Deno.test("a removal reports all volumes, and keeps those that Docker Compose keeps", async () => {
  await using cluster = await startNodes(["n1"]);
  const [node] = cluster.nodes;
  node.engine.onExec = withoutShell();
  for (const image of ["db:1", "old:1"]) node.engine.declared.set(image, ["/declared"]);
  const apps = clientOf(node, AppService);
  const mounts = (...names: string[]) => ({
    mounts: names.map((source, i) => ({ type: "volume" as const, source, target: `/${i}` })),
  });
  const db = {
    ...service("db", "db:1", mounts("shop.data", "shop.db..cache", "shop_outer", "shop_pg", "other")),
    externalVolumes: ["shop_outer"],
  };
  const text = ({ name, deleted, reason }: { name: string; deleted: boolean; reason: string }) =>
    `${deleted ? "deleted" : "kept"} ${name} ${reason}`.trim();
  const remove = async (removeVolumes: boolean) =>
    (await succeeds(apps.remove({ application: "shop", removeVolumes }))).volumes.map(text).sort();

  await node.call("cluster.services.api.ClusterService/Stop", {
    id: (await node.call(SPAWN, { imageRef: "web:1", ...mounts("shop_outer") })).id,
  });
  await succeeds(apps.deploy(shop(db)));
  assert.deepEqual(
    await remove(false),
    ["other", "shop.data", "shop.db..cache", "shop.db..declared--1", "shop_outer", "shop_pg"].map((name) =>
      `kept ${name}`
    ),
  );
  await succeeds(apps.deploy(shop(db, service("old", "old:1", mounts("shop_old")))));
  await succeeds(apps.deploy(shop(db)));
  assert.deepEqual(await remove(true), [
    "deleted shop.db..cache",
    "deleted shop.db..declared--1",
    "deleted shop_pg",
    "kept other its name does not begin with shop_",
    "kept shop.data it holds the data of one of the project's directories",
    "kept shop.old..declared--1 no service uses it any more",
    "kept shop_old no service uses it any more",
    "kept shop_outer it is external",
  ]);
  const { volumes } = await clientOf(node, VolumeService).list({});
  const names = volumes.map(({ name }) => name);
  assert.deepEqual(names, ["other", "shop.data", "shop.old..declared--1", "shop_old", "shop_outer"]);

  for (const removeVolumes of [false, true]) {
    const id = String((await node.call(SPAWN, { imageRef: "db:1", ...mounts("other") })).id);
    const stopped = await clientOf(node, ClusterService).stop({ id, removeVolumes });
    assert.deepEqual(
      stopped.volumes.map(text),
      removeVolumes
        ? [`deleted ${id}.declared--declared`, "kept other only anonymous volumes are deleted"]
        : [`kept ${id}.declared--declared`, "kept other"],
    );
  }
});
