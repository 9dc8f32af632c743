import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { ApplicationSchema, AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { slotId, slotVolumeName } from "../../runtime/volumes/generated_names.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { BackupRecords } from "../../agent/storage/backups/backup_records.ts";
import { RepositoryService } from "../../proto/gen/hypercore/v1/backup_pb.ts";
import { decodeLabels, WITHOUT_LABELS, type WorkloadRecord } from "../../agent/workloads/labels.ts";
import { clientOf, startNodes, type TestNode } from "./nodes.ts";
import { UnsyncedWriter } from "./unsynced_writer.ts";

/** The volume that the image of the service db declares. */
const DB = slotVolumeName(slotId({ application: "shop", service: "db", slot: 1 }), "/data");
const FILES = "shop_files";

/** Returns an application with a database on n1, and two services on n2 that share a volume. */
function shop({ worker = {}, image = "web:1" } = {}) {
  const mounts = [{ type: "volume", source: FILES, target: "/files" }];
  const service = (name: string, node: string, template: object) => ({
    name,
    template: {
      memory: 64,
      health: { test: ["CMD", "true"] },
      constraints: [`node.name=${node}`],
      ...template,
    },
  });
  return create(ApplicationSchema, {
    name: "shop",
    services: [
      service("db", "n1", { imageRef: "db:1" }),
      service("web", "n2", { imageRef: "web:1", mounts }),
      service("worker", "n2", { imageRef: "web:1", mounts, ...worker }),
      service("edge", "n3", { imageRef: image }),
    ],
  });
}

/** Returns the process and the stored backup interval of each container, by service. */
async function containersOn(nodes: readonly TestNode[]) {
  const all = (await Promise.all(nodes.map(({ engine }) => engine.list()))).flat();
  return Object.fromEntries(all.map(({ id, pid, labels }) => {
    const { replica, backup } = (decodeLabels(labels, WITHOUT_LABELS) as WorkloadRecord).request;
    return [replica!.service, { id, pid, every: backup?.everySeconds ?? 0 }];
  }));
}

Deno.test("an application is backed up as of one moment, and restored in place", async (t) => {
  await using cluster = await startNodes(["n1", "n2", "n3"]);
  const { nodes } = cluster, [n1, n2, n3] = nodes;
  for (const { engine } of nodes) {
    engine.onExec = withoutShell();
    engine.declared.set("db:1", ["/data"]);
  }
  const apps = clientOf(n3, AppService);
  const application = "shop";
  const deploy = async (request: Parameters<typeof apps.deploy>[0]) => {
    const events = (await Array.fromAsync(apps.deploy(request))).map(({ event }) => event);
    const [plan, outcome] = [events[0], events.at(-1)!];
    assert(plan.case === "plan" && outcome.case === "outcome");
    assert.equal(outcome.value.problem, "");
    return plan.value.changes.map(({ action }) => action).join();
  };
  const dirs = (
    db = DB,
    files = FILES,
  ) => [`${n1.dataDir}/volumes/${db}/data`, `${n2.dataDir}/volumes/${files}/data`];
  const write = (text: string) => Promise.all(dirs().map((dir) => Deno.writeTextFile(`${dir}/text`, text)));
  const read = async (...names: string[]) =>
    (await Promise.all(dirs(...names).map((dir) => Deno.readTextFile(`${dir}/text`)))).join();
  const state = async () => (await apps.list({ application })).applications[0];
  const restoredAt = async () =>
    (await state()).services.flatMap(({ restoredAtMs }) => Object.values(restoredAtMs));
  const restorePoints = async () => (await apps.listBackups({ application })).moments.map(({ atMs }) => atMs);
  const haveIntervals = (wanted: string) =>
    until(`the intervals are ${wanted}`, async () => {
      const { db, web, worker } = await containersOn(nodes);
      return [db, web, worker].map((each) => each?.every).join() === wanted;
    });

  await deploy({ application: shop() });
  for (const dir of dirs()) await Deno.mkdir(dir, { recursive: true });
  await write("one");
  await until(
    "n3 knows the volumes",
    () => n3.running.volumeRecords.holders().length === 2,
  );
  const started = await containersOn(nodes);
  const hasSameProcesses = async (...services: string[]) => {
    const now = await containersOn(nodes);
    return services.every((name) => now[name].id === started[name].id && now[name].pid === started[name].pid);
  };
  const cli = (...args: string[]) => runCli([...args, "--api", `127.0.0.1:${n3.running.apiAddress.port}`]);
  let first = 0n;

  await t.step("a backup has all volumes, also those of an image", async () => {
    await assert.rejects(apps.backup({ application: "other" }), /Cannot find application "other"/);
    await assert.rejects(apps.restore({ application: "other" }), /Cannot find application "other"/);
    await assert.rejects(apps.restore({ application }), /Cannot restore "shop": it has no backup/);
    const { moment } = await apps.backup({ application });
    first = moment!.atMs;
    assert.deepEqual(moment!.volumes, [DB, FILES]);
    assert.deepEqual(await restorePoints(), [first]);
    const listed = await runCli([
      "backup",
      "list",
      application,
      "--api",
      `127.0.0.1:${n3.running.apiAddress.port}`,
    ]);
    assert.match(listed.out, / shop\.db\.\.data--1, shop_files\n/);
    await write("two");
    await assert.rejects(apps.restore({ application, atMs: first - 1n }), /its oldest backup is from 20/);
    assert.equal(await read(), "two,two");
  });

  await t.step("a file of a backup is listed and copied by its path in the service", async () => {
    const at = new Date(Number(first)).toISOString(), dir = await Deno.makeTempDir({ dir: n3.dataDir });
    assert.match((await cli("backup", "list", "shop/web:/files")).out, /^\S+ +3 B {2}text\n$/);
    const copied = await cli("cp", "--at", at, "shop/db:/data/text", dir);
    assert.match(copied.err, new RegExp(`^as of ${at}, from the backup on n[23]\n$`));
    assert.equal(await Deno.readTextFile(`${dir}/text`), "one");
    const refusals: [string, string, RegExp][] = [
      ["latest", `${FILES}:/text`, /text" exists, and a copy from a backup does not overwrite it/],
      [
        "latest",
        `${FILES}:/other`,
        /"shop_files:\/other" from the backup of \S+ the backup has no such file/,
      ],
      ["latest", "shop/web:/etc/hosts", /this path is not in a volume; shop\/web has volumes at \/files/],
      ["latest", "web:/files/other", /no workload or volume has this name/],
      ["2020-01-01", "shop/web:/files", /all its backups are newer/],
    ];
    for (const [time, source, reason] of refusals) {
      const { code, err } = await cli("cp", "--at", time, source, dir);
      assert.match(err, reason);
      assert.equal(code, 1);
    }
    assert.deepEqual(Array.from(Deno.readDirSync(dir), ({ name }) => name), ["text"]);
  });

  await t.step("backup settings change without a restart, and are the same in a group", async () => {
    const backup = { everySeconds: 3_600, keep: 2 };
    const [{ event }] = await Array.fromAsync(apps.deploy({ application: shop(), backup, dryRun: true }));
    assert.equal(
      event.case === "plan" && event.value.changes[0].fields[0].after,
      "every=1h,keep=2",
    );
    assert.equal(await deploy({ application: shop(), backup }), "configure,configure,configure,configure");
    await haveIntervals("3600,3600,3600");
    const worker = { backup: { everySeconds: 7_200 } };
    assert.equal(await deploy({ application: shop({ worker }) }), "keep,configure,configure,keep");
    await haveIntervals("3600,7200,7200");
    await deploy({ application: shop() });
    await haveIntervals("3600,3600,3600");
    assert.equal(await deploy({ application: shop() }), "keep,keep,keep,keep");
    await assert.rejects(
      deploy({ application: shop(), backup: { everySeconds: 1 } }),
      /backup.every_seconds "1"/,
    );
    assert(await hasSameProcesses("db", "web", "worker", "edge"));
  });

  await t.step("a restore keeps the replaced data, and is announced until it is acknowledged", async () => {
    using writer = await UnsyncedWriter.start(n1.engine, { image: "db:1", path: `${dirs()[0]}/log` });
    const { atMs, volumes: [db, files], unchanged, problems } = await apps.restore({ application });
    assert.deepEqual([atMs, unchanged, problems], [first, [], []]);
    assert.deepEqual([await read(), await read(db.keptAs, files.keptAs)], ["one,one", "two,two"]);
    writer.assertKeptAt(`${dirs(db.keptAs)[0]}/log`);
    const now = await containersOn(nodes);
    for (const name of ["db", "web", "worker"]) {
      assert(
        now[name].id === started[name].id && now[name].pid !== started[name].pid,
        `${name} has restarted`,
      );
    }
    assert(await hasSameProcesses("edge"));
    assert.deepEqual(await restoredAt(), [first, first, first]);
    assert.deepEqual((await apps.acknowledge({ application })).volumes, [DB, FILES]);
    assert.deepEqual(await restoredAt(), []);
  });

  await t.step("the periodic backup after a restore is a moment of all volumes", async () => {
    await until("there is a second moment", async () => (await restorePoints()).length === 2);
  });

  await t.step("no older restore point stands in for one on an unreachable node", async () => {
    const backupRecords = new BackupRecords(n3.running.records);
    const [{ id: volume }] = n3.running.volumeRecords.holders(FILES);
    const newestMs = Number((await restorePoints()).at(-1));
    await until("the newest time is recorded", () => backupRecords.places(volume)[0].newestAtMs === newestMs);
    const away = { volume, nodeId: "0".repeat(n3.identity.nodeId.length), nodeName: "n4" };
    await backupRecords.addPlace({ ...away, newestAtMs: newestMs + 1 });
    await assert.rejects(
      apps.restore({ application }).finally(() => backupRecords.removePlace(away)),
      new RegExp(`"shop": a newer backup, .* is on node "n4", .* --at ${new Date(newestMs).toISOString()}`),
    );
  });

  await t.step("a restore point is lost with one of its volumes, and no older one stands in", async () => {
    const [{ id }] = n3.running.volumeRecords.holders(FILES);
    for (const { identity } of [n1, n3]) {
      const store = n2.running.network.client(RepositoryService, identity.nodeId);
      for (const { repository, backups } of (await store.listCatalogs({ volume: id })).catalogs) {
        assert.deepEqual(backups.map(({ isManual }) => isManual), [true, false]);
        await store.changeCatalog({ repository, lost: [backups.at(-1)!.snapshot] });
      }
    }
    assert.match((await cli("backup", "list", application)).out, /^TIME.*\n[^(]*\n.*\(lost\).*\n$/);
    await assert.rejects(apps.restore({ application }), /its backup of \S+ is damaged; use --at to choose/);
  });

  await t.step("the settings of deploy outlast a rollback, until they are turned off", async () => {
    await deploy({ application: shop({ image: "web:2" }), backup: { everySeconds: 86_400 } });
    await Array.fromAsync(apps.rollback({ application }));
    assert.equal((await state()).services[3].image, "web:1");
    await haveIntervals("86400,86400,86400");
    await deploy({ application: shop(), backup: {} });
    await haveIntervals("0,0,0");
  });

  await t.step("an unreachable holder is an error that changes nothing", async () => {
    await n1[Symbol.asyncDispose]();
    await until("n3 knows it", () => n3.running.cluster.core.unreachable([n1.identity.nodeId]).length > 0);
    const { web } = await containersOn([n2]);
    await assert.rejects(
      apps.backup({ application }),
      /Cannot back up "shop": node "n1" with volume .* is unreachable; .*node lost/,
    );
    await assert.rejects(
      apps.restore({ application }),
      /Cannot restore "shop": node "n1" with volume .* is unreachable/,
    );
    assert.deepEqual((await containersOn([n2])).web, web);
  });

  await t.step("the files of a backup are read without the volume's node", async () => {
    const { out, err } = await cli("backup", "list", "shop/db:/data/text", "--json");
    assert.equal(err, "");
    assert.equal(JSON.parse(out).sizeBytes, 3);
  });

  await t.step("the list of backups names the nodes that cannot be reached", async () => {
    const backupRecords = new BackupRecords(n3.running.records);
    const [{ id: volume }] = n3.running.volumeRecords.holders(FILES);
    // As if n1 had been chosen for its backups, which depends on random ids.
    await backupRecords.removePlace({ volume, nodeId: n3.identity.nodeId });
    await backupRecords.addPlace({ volume, nodeId: n1.identity.nodeId, nodeName: "n1" });
    const { moments, unreachable } = await apps.listBackups({ application });
    assert.deepEqual(moments, []);
    assert.match(unreachable[0], /backups of volume "shop_files" are on "n1", which cannot be reached/);
  });
});

Deno.test("an application without volumes, or without a second node, is not backed up", async () => {
  await using cluster = await startNodes(["n1"]);
  const [n1] = cluster.nodes;
  n1.engine.onExec = withoutShell();
  const apps = clientOf(n1, AppService);
  const application = { ...shop(), services: shop().services.slice(0, 1) };
  await Array.fromAsync(apps.deploy({ application }));
  await assert.rejects(apps.backup({ application: "shop" }), /Cannot back up "shop": it has no volumes/);
  n1.engine.declared.set("db:1", ["/data"]);
  await Array.fromAsync(apps.deploy({ application, recreated: [application.services[0].name] }));
  await assert.rejects(apps.backup({ application: "shop" }), /no other node can be reached; .*offsite/);
  assert.deepEqual(n1.running.records.list("backup"), []);
});
