import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { fromJson, type JsonValue } from "@bufbuild/protobuf";
import { ApplicationSchema, AppService, type RolloutEvent } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { LossService } from "../../../proto/gen/hypercore/v1/loss_pb.ts";
import { MirrorService } from "../../../proto/gen/hypercore/v1/mirror_pb.ts";
import type { ContainerSpec, CreateOptions } from "../../../runtime/engine.ts";
import { MemoryBlockStore } from "../../../runtime/mirror/testing/memory_store.ts";
import { MemoryEngine, withoutShell } from "../../../runtime/testing/memory_engine.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import { clientOf, isolate, startNodes, type TestNode, untilRecordsAgree } from "../../cluster/nodes.ts";

/** An engine that creates the directories of the volumes that it mounts, and whose health checks fail for the images in `ill`. */
class MountingEngine extends MemoryEngine {
  dataDir = "";
  readonly ill = new Set<string>();
  readonly #images = new Map<string, string>();
  override onExec = withoutShell((id) => ({
    output: "",
    exitCode: Number(this.ill.has(this.#images.get(id)!)),
  }));

  /** Called when this node has given a workload to another one. */
  onGiven: () => unknown = () => {};

  override async setLabels(id: string, labels: Record<string, string>): Promise<void> {
    await super.setLabels(id, labels);
    if (labels["hypercore.agent/given-to"]) await this.onGiven();
  }

  override async create(spec: ContainerSpec, options?: CreateOptions) {
    this.#images.set(spec.id, spec.image);
    const container = await super.create(spec, options);
    for await (const { name } of Deno.readDir(`${this.dataDir}/volumes`)) {
      if (!name.startsWith(".")) {
        await Deno.mkdir(`${this.dataDir}/volumes/${name}/data`, { recursive: true });
      }
    }
    return container;
  }
}

type Services = Record<string, { volumes: string[]; template?: object; [key: string]: unknown }>;

/** Three nodes with the application "shop". Each service has the image `SERVICE:1`; that of `db` declares a volume. */
async function startShop() {
  const engines = new Map(["n1", "n2", "n3"].map((name) => [name, new MountingEngine()]));
  const blockStores = new Set<MemoryBlockStore>();
  const cluster = await startNodes(
    [...engines.keys()],
    (name) => ({
      isEnrolled: true,
      parts: { engine: engines.get(name), blocks: new MemoryBlockStore(blockStores) },
    }),
  );
  const { nodes } = cluster;
  for (const { name, dataDir } of nodes) {
    engines.get(name)!.dataDir = dataDir;
    engines.get(name)!.declared.set("db:1", ["/cache"]);
  }
  const [apps, admin] = [clientOf(nodes[0], AppService), clientOf(nodes[0], ClusterAdminService)];
  const finish = async (events: AsyncIterable<RolloutEvent>) => {
    const { event } = (await Array.fromAsync(events)).at(-1)!;
    assert.equal(event.case === "outcome" && event.value.problem, "");
  };
  const deploy = (services: Services) => {
    const all = Object.entries(services).map(([name, { volumes, template, ...rest }]) => {
      const mounts = volumes.map((volume) => ({
        type: "volume",
        source: `shop_${volume}`,
        target: `/${volume}`,
      }));
      const health = { test: ["CMD", "true"], intervalMs: 1_000, retries: 1 };
      return { name, template: { imageRef: `${name}:1`, memory: 64, mounts, health, ...template }, ...rest };
    });
    return finish(
      apps.deploy({ application: fromJson(ApplicationSchema, { name: "shop", services: all as JsonValue }) }),
    );
  };
  /** Returns the services that run on a node, and the volumes on its disk. */
  const contentOf = async ({ name, dataDir }: TestNode) => {
    const running = (await engines.get(name)!.list()).filter(({ status }) => status === "running");
    const stored = await Array.fromAsync(Deno.readDir(`${dataDir}/volumes`)).catch(() => []);
    const volumes = stored.map(({ name }) => name).filter((name) => name[0] !== ".");
    return [...running.map(({ image }) => image.split(":")[0]), ...volumes].sort().join(" ");
  };
  /** Waits until a node has this content, and the other ones `among` have nothing. */
  const has = async (node: TestNode, content: string, { among = nodes, deadlineMs = DEADLINE_MS } = {}) => {
    let found: string[] = [];
    await until(() => `${node.name} has all, but there are ${found.join(" | ")}`, async () => {
      found = await Promise.all(among.map(contentOf));
      return among.every((each, i) => found[i] === (each === node ? content : ""));
    }, deadlineMs);
  };
  const scale = (replicas: Record<string, number>) => finish(apps.scale({ application: "shop", replicas }));
  /** Waits until all nodes list the same `count` healthy replicas, and no others. */
  const lists = (count: number) =>
    until(`${count} replicas are listed`, () => {
      const views = nodes.map(({ running }) => running.cluster.core.list());
      const places = views.map((view) =>
        view.map(({ nodeId, workload }) => `${workload.id} ${nodeId}`).sort().join()
      );
      return new Set(places).size === 1 && views[0].length === count &&
        views.flat().every(({ isLive, workload }) => isLive && workload.health === "healthy");
    });
  const idOf = (service: string) =>
    nodes[0].running.cluster.core.list().find(({ workload }) =>
      workload.sourceRequest?.replica?.service === service
    )!.workload.id;
  const move = (service: string, to: string) => Array.fromAsync(admin.move({ id: idOf(service), to }));
  /** Cordons exactly these nodes, and waits until all know that. */
  const cordon = async (...names: string[]) => {
    for (const { name } of nodes) await admin.cordon({ node: name, cordoned: names.includes(name) });
    await until(
      "all nodes know the cordons",
      () =>
        nodes.flatMap(({ running }) => running.cluster.core.nodes())
          .every(({ name, header }) => header?.cordoned === names.includes(name)),
    );
  };
  return { ...cluster, engines, apps, admin, finish, cordon, deploy, scale, has, lists, idOf, move };
}

/** Declares a node lost as soon as its failure is detected. Returns the plan. */
async function declareLost(via: TestNode, { name }: TestNode) {
  const loss = clientOf(via, LossService);
  const plan = await until(
    "the failure is detected",
    () =>
      loss.planLoss({ nodes: [name] }).catch((error) => {
        assert.match(error.message, /it is alive|still reaches it/);
        return undefined;
      }),
  );
  const steps = await Array.fromAsync(loss.declareLost({ nodes: [name] }));
  assert.deepEqual(steps.filter(({ failed }) => failed), []);
  return plan;
}

const on = (node: string) => ({ constraints: [`node.name=${node}`] });
const file = ({ dataDir }: TestNode, volume: string) => `${dataDir}/volumes/shop_${volume}/data/file`;
const DB = { volumes: ["db"] };
const APP = { volumes: ["files"], dependsOn: [{ service: "db", condition: "healthy" }] };
const BACKUP = { volumes: ["db", "files", "archive"], dependsOn: [{ service: "app", condition: "started" }] };
const ALL = "app backup db shop.db..cache--1 shop_archive shop_db shop_files";
const WITHOUT_BACKUP = "app db shop.db..cache--1 shop_archive shop_db shop_files";

Deno.test("services that share volumes are placed, moved and drained together", async (t) => {
  await using shop = await startShop();
  const { nodes: [n1, n2, n3], engines, admin, cordon, deploy, scale, has, lists, move } = shop;

  await t.step("the first service starts on a node that suits the last one", async () => {
    await deploy({ db: DB, app: APP, backup: { ...BACKUP, template: on("n2") } });
    await has(n2, ALL);
    await lists(3);
    await Deno.writeTextFile(file(n2, "archive"), "old backups");
  });

  await t.step("a move that one service does not allow interrupts none", async () => {
    const pids = async () => (await engines.get("n2")!.list()).map(({ pid }) => pid);
    const before = await pids();
    await assert.rejects(move("db", "n1"), /service "backup" shares its volumes: .*node\.name=n2/s);
    assert.deepEqual(await pids(), before);
    await deploy({ db: DB, app: APP, backup: BACKUP });
    await lists(3);
  });

  await t.step(
    "the others follow the first service also if the node that moves them is cut off",
    async () => {
      let heal = () => {};
      engines.get("n2")!.onGiven = () => heal = isolate(n1, [n2, n3]);
      await assert.rejects(move("db", "n3"));
      engines.get("n2")!.onGiven = () => {};
      await has(n3, ALL, { deadlineMs: 180_000 });
      heal();
      await lists(3);
    },
  );

  await t.step("a move of one service moves all", async () => {
    const steps = await move("app", "n1");
    assert.deepEqual(
      steps.filter(({ step }) => step === "moved").map(({ id }) => id),
      ["db", "app", "backup"].map(shop.idOf),
    );
    const order = steps.map(({ step }) => step);
    assert(order.indexOf("stopping") < order.indexOf("started"));
    await has(n1, ALL);
    await lists(3);
  });

  await t.step("all return if one is unhealthy on the new node, or cannot start there", async () => {
    engines.get("n3")!.ill.add("backup:1");
    await assert.rejects(
      move("db", "n3"),
      /unhealthy on node "n3": shop\/backup\.1: .*runs on node "n1" again/,
    );
    await has(n1, ALL);
    await lists(3);
    engines.get("n3")!.ill.clear();
    const appId = shop.idOf("app");
    engines.get("n3")!.onStep = (id) => assert.notEqual(id, appId, "the disk is broken");
    await assert.rejects(move("db", "n3"), /shop\/app\.1: .*runs on node "n1" again/s);
    engines.get("n3")!.onStep = undefined;
    await has(n1, ALL);
    await lists(3);
  });

  await t.step("a drain also takes the volumes of a service that does not run", async () => {
    await scale({ backup: 0 });
    await lists(2);
    await cordon("n2");
    const steps = await Array.fromAsync(admin.drain({ node: "n1" }));
    assert.deepEqual(
      steps.filter(({ step }) => ["placing", "failed"].includes(step)).map(({ step }) => step),
      ["placing"],
    );
    await has(n3, WITHOUT_BACKUP);
    await scale({ backup: 1 });
    await has(n3, ALL);
    assert.equal(await Deno.readTextFile(file(n3, "archive")), "old backups");
  });

  await t.step("groups on different nodes are joined only after a move", async () => {
    await cordon();
    const apart = { db: DB, app: APP, backup: BACKUP, wiki: { volumes: ["wiki"], template: on("n2") } };
    await deploy(apart);
    await until(
      "n1 knows the volume",
      () => n1.running.volumeRecords.holders("shop_wiki").length,
    );
    await assert.rejects(
      deploy({ ...apart, backup: { volumes: [...BACKUP.volumes, "wiki"] } }),
      /"shop_wiki" on node "n2" must be on one node .*; first run "hypercore move shop\/wiki --to n3"/,
    );
  });

  await t.step("a failed update is taken back on a node that was cordoned meanwhile", async () => {
    const engine = engines.get("n3")!, { create } = engine, id = shop.idOf("db");
    engine.create = async (spec, options) => {
      const container = await create.call(engine, spec, options);
      if (spec.env?.includes("BROKEN=1")) {
        await cordon("n3");
        globalThis.setTimeout(() => engine.exit(spec.id, 1));
      }
      return container;
    };
    const broken = { ...DB, template: { env: ["BROKEN=1"], restart: "no", health: { test: ["NONE"] } } };
    await assert.rejects(deploy({ db: broken, app: APP, backup: BACKUP }), /exit code 1/);
    await until(
      "the old replica runs again",
      async () => (await engine.list()).some((each) => each.id === id && each.status === "running"),
    );
    await cordon();
  });

  await t.step("a shutdown hands over a group that would fail over", async () => {
    await deploy({ db: DB, app: APP, backup: BACKUP });
    await lists(3);
    await clientOf(n3, MirrorService).set({ name: "shop_db", copies: 3 });
    await lists(3);
    await cordon("n2");
    await n3.running.shutDown();
    await has(n1, ALL, { among: [n1, n3] });
  });
});

Deno.test("node lost restores a group on one node, with all volumes as of one moment", async () => {
  await using shop = await startShop();
  const { nodes, nodes: [n1, n2, n3], cordon, deploy, scale, has, lists } = shop;
  const volumes = ["db", "files", "archive"];
  const write = (text: string) =>
    Promise.all(volumes.map((volume) => Deno.writeTextFile(file(n3, volume), text)));
  await cordon("n1", "n2");
  // Only the database has the setting, and only a service that does not run links it with the application.
  const backup = { everySeconds: 86_400 };
  await deploy({ db: { ...DB, template: { backup } }, app: APP, backup: BACKUP });
  await cordon();
  await scale({ backup: 0 });
  await lists(2);
  await write("backed up");
  await n3.call("hypercore.v1.BackupService/Create", { volume: "shop_db" });
  await write("lost");
  await untilRecordsAgree(nodes);

  isolate(n3, [n1, n2]);
  await declareLost(n1, n3);
  const [{ holder }] = n1.running.volumeRecords.registers("shop_db");
  const successor = nodes.find(({ identity }) => identity.nodeId === holder)!;
  await has(successor, WITHOUT_BACKUP, { among: [n1, n2] });
  for (const volume of volumes) assert.equal(await Deno.readTextFile(file(successor, volume)), "backed up");
  const records = successor.running.volumeRecords;
  assert.equal(new Set(records.holders().map(({ restoredAtMs }) => restoredAtMs)).size, 1);
});

Deno.test("node lost ends undecided moves with the newest data, and creates no empty volume", async () => {
  await using shop = await startShop();
  const { nodes: [n1, n2, n3], engines, cordon, deploy, lists, move } = shop;
  await cordon("n1", "n2");
  await deploy({ db: DB, app: APP, backup: BACKUP, wiki: { volumes: ["wiki"] } });
  await cordon();
  await lists(4);
  await Deno.writeTextFile(file(n3, "wiki"), "backed up");
  await n3.call("hypercore.v1.BackupService/Create", { volume: "shop_wiki" });
  const volumes = ["db", "files", "archive", "wiki"];
  for (const volume of volumes) await Deno.writeTextFile(file(n3, volume), "moved");

  // The old node is cut off when it has decided both moves, before it answers.
  const answered = Promise.withResolvers<void>();
  let given = 0;
  engines.get("n3")!.onGiven = () => {
    if (++given === 2) isolate(n3, [n1, n2]);
    return answered.promise;
  };
  await Promise.all(["db", "wiki"].map((service) => assert.rejects(move(service, "n2"))))
    .finally(answered.resolve);
  // As if n3 had gone on with the wiki, and had made the backup later.
  const description = `${n2.dataDir}/volumes/shop_wiki/volume.json`;
  const received = JSON.parse(await Deno.readTextFile(description));
  await Deno.writeTextFile(description, JSON.stringify({ ...received, createdAtMs: 1 }));

  const plan = await declareLost(n1, n3);
  for (const volume of volumes.slice(0, 3)) assert.equal(await Deno.readTextFile(file(n2, volume)), "moved");
  assert.deepEqual(plan.volumes.filter(({ movedTo }) => movedTo !== "n2").map(({ name }) => name), [
    "shop_wiki",
  ]);
  const primaries = n1.running.volumeRecords.holders();
  const wiki = [n1, n2].find(({ name }) =>
    name === primaries.find(({ name }) => name === "shop_wiki")!.nodeName
  )!;
  assert.equal(await Deno.readTextFile(file(wiki, "wiki")), "backed up");
  const aside = primaries.find(({ name }) => name.startsWith("shop_wiki-"))!;
  assert.equal(await Deno.readTextFile(file(n2, aside.name.slice("shop_".length))), "moved");
  await until("all four services run", async () => {
    const all = await Promise.all(["n1", "n2"].map((name) => engines.get(name)!.list()));
    return all.flat().filter(({ status }) => status === "running").length === 4;
  });
});

Deno.test("a stateful set is spread over nodes, and is updated and drained one at a time", async (t) => {
  await using shop = await startShop();
  const { nodes, engines, apps, admin, finish, cordon, deploy, lists, idOf, move } = shop;
  const members = (imageRef: string, names = ["etcd1", "etcd2", "etcd3"]): Services =>
    Object.fromEntries(names.map((name) => [name, { volumes: [name], template: { imageRef } }]));
  const counts = (prefix: string) =>
    nodes.map(({ name }) =>
      nodes[0].running.cluster.core.list().filter(({ nodeName, workload }) =>
        nodeName === name && workload.sourceRequest!.replica!.service.startsWith(prefix)
      ).length
    );
  // A member counts from its first health check on a node.
  const checked = new Set<string>();
  for (const [name, engine] of engines) {
    const restart = engine.restart.bind(engine);
    engine.restart = (id, options) => {
      checked.delete(`${name} ${id}`);
      return restart(id, options);
    };
    engine.onExec = withoutShell((id) => {
      checked.add(`${name} ${id}`);
      return { output: "", exitCode: 0 };
    });
  }
  const keepsQuorum = async (change: Promise<unknown>) => {
    let [least, isOver] = [Infinity, false];
    const watch = async () => {
      for (; !isOver; await setTimeout(2)) {
        const up = await Promise.all(
          Array.from(
            engines,
            async ([name, engine]) =>
              (await engine.list()).filter(({ id, status }) =>
                status === "running" && checked.has(`${name} ${id}`)
              ),
          ),
        );
        least = Math.min(least, up.flat().length);
      }
    };
    await Promise.all([watch(), change.finally(() => isOver = true)]);
    assert.ok(least >= 2, `${least} members were up`);
    await lists(3);
  };

  await t.step("each member gets a node", async () => {
    await deploy(members("etcd:1"));
    await lists(3);
    assert.deepEqual(counts("etcd"), [1, 1, 1]);
  });

  await t.step("an update, a rollback and a restart stop one member at a time", async () => {
    await keepsQuorum(deploy(members("other/etcd:2")));
    await keepsQuorum(finish(apps.rollback({ application: "shop", acceptsLaterData: true })));
    await keepsQuorum(finish(apps.restart({ application: "shop" })));
  });

  await t.step("a member that is unhealthy on its new node returns with what it wrote there", async () => {
    const { nodeName } = nodes[0].running.cluster.core.list().find(({ workload }) =>
      workload.id === idOf("etcd1")
    )!;
    const [from, to] = [true, false].map((isOwn) => nodes.find(({ name }) => (name === nodeName) === isOwn)!);
    const [engine, moved] = [engines.get(to.name)!, idOf("etcd1")];
    const { onExec } = engine;
    engine.onExec = withoutShell((id) => {
      if (id === moved) Deno.writeTextFileSync(file(to, "etcd1"), "a vote");
      return { output: "", exitCode: Number(id === moved) };
    });
    await assert.rejects(move("etcd1", to.name), /it is unhealthy on node .* it runs on node "n\d" again/);
    engine.onExec = onExec;
    assert.equal(await Deno.readTextFile(file(from, "etcd1")), "a vote");
    await lists(3);
  });

  await t.step("members leave one at a time if two nodes are drained, or one with all of them", async () => {
    const drain = (node: string) => Array.fromAsync(admin.drain({ node }));
    await cordon("n2", "n3");
    await keepsQuorum(Promise.all(["n2", "n3"].map(drain)));
    assert.deepEqual(counts("etcd"), [3, 0, 0]);
    await cordon("n1");
    await keepsQuorum(drain("n1"));
    assert.deepEqual(counts("etcd").sort(), [0, 1, 2]);
  });

  await t.step("members that are numbered alike get different nodes, also among others", async () => {
    await cordon();
    const names = ["sentinel1", "primary", "replica", "sentinel2", "sentinel3"];
    await deploy({ ...members("etcd:1"), ...members("redis:1", names) });
    await lists(8);
    assert.deepEqual(counts("sentinel"), [1, 1, 1]);
  });
});
