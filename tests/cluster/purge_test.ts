import assert from "node:assert/strict";
import { create, toBinary } from "@bufbuild/protobuf";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppStore } from "../../agent/apps/store/app_store.ts";
import { type KindRules, prefixesWhere, rulesOf } from "../../agent/cluster/records/core/kinds.ts";
import { PortAccessRecords } from "../../agent/network/ports/access/records.ts";
import { ScheduleRecords } from "../../agent/scheduling/cron/schedule_records.ts";
import { tcpPort } from "../../agent/spec/ports.ts";
import { ImageRecords } from "../../agent/storage/images/image_records.ts";
import { AppFoldersSchema, AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { PurgeService } from "../../proto/gen/hypercore/v1/inventory_pb.ts";
import { TokenRecordSchema } from "../../proto/gen/hypercore/v1/token_pb.ts";
import { FolderRecordSchema } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, isolate, startNodes, untilRecordsAgree } from "./nodes.ts";

Deno.test("remove --purge deletes all that an application owns, and nothing else", async (t) => {
  await using cluster = await startNodes(["n1", "n2"], () => ({ isEnrolled: true }));
  const { nodes } = cluster;
  const [n1, n2] = nodes;
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const run = async (line: string, { code: expected = 0, stdin = "" } = {}) => {
    const api = `127.0.0.1:${n1.running.apiAddress.port}`;
    const { code, out, err } = await runCli([...line.split(" "), "--api", api], {
      stdin: new Blob([stdin]).stream(),
    });
    assert.equal(code, expected, out + err);
    await untilRecordsAgree(nodes);
    return err + out;
  };
  const deploy = async (name: string, volumes: string[], externalVolumes: string[] = []) => {
    for (const volume of externalVolumes) {
      if (n1.running.volumeRecords.holders(volume).length === 0) {
        await run(`volume create ${volume} --node n2`);
      }
    }
    const mounts = volumes.map((source) => ({ type: "volume" as const, source, target: `/${source}` }));
    const health = { test: ["CMD", "true"] };
    const template = { imageRef: "web:1", memory: 64, health, constraints: ["node.name=n2"], mounts };
    const services = [{ name: "web", template, externalVolumes }];
    await Array.fromAsync(clientOf(n1, AppService).deploy({ application: { name, services } }));
    for (const volume of volumes) {
      await Deno.mkdir(`${n2.dataDir}/volumes/${volume}/data`, { recursive: true });
    }
    await untilRecordsAgree(nodes);
  };
  const volumeNames = async () =>
    JSON.parse(await run("volume list --json")).map(({ name }: { name: string }) => name).sort();

  await deploy("wiki", ["wiki_pages", "shop_shared", "shop_external"]);
  await deploy("wiki", ["wiki_pages", "shop_shared"]);
  await run("down wiki");
  await run("volume remove shop_external");
  await deploy("shop", ["shop_old", "shop_shared"]);
  await deploy("shop", ["shop_db", "pgdata", "shop_external"], ["shop_external"]);
  await run("backup shop");
  for (const name of ["shop_key", "shopping_key"]) await run(`secret set ${name}`, { stdin: "value" });
  await run("spawn web:1 --name dump --memory 64 --volume shop_old:/data --schedule @yearly");
  const before = await volumeNames();

  await t.step("it lists the data, and deletes nothing without consent", async () => {
    const output = await run("remove --purge shop", { code: 2 });
    for (const part of ["volume pgdata", "volume shop_old", "backup history of shop_db", "secret shop_key"]) {
      assert(output.includes(`\n${part} `), `${part} is missing from\n${output}`);
    }
    assert.match(output, /^volume shop_db +n2 +\d/m);
    assert.match(output, /--yes confirms it/);
    assert.match(await run("remove --purge --yes shop/web", { code: 2 }), /is a service/);
    const volumeIds = n1.running.volumeRecords.holders().map(({ id }) => id);
    await assert.rejects(clientOf(n1, PurgeService).purge({ application: "shop", volumeIds }), /deployed/);
    assert.deepEqual(await volumeNames(), before);
  });

  await t.step("check names the data of an application that is down", async () => {
    assert.match(
      await run("check wiki", { code: 1 }),
      /Application wiki is not deployed, and keeps its data: wiki_pages on n2/,
    );
  });

  await t.step("it keeps what is external, or used by an application that is down", async () => {
    const output = await run("remove --purge --yes shop");
    assert.match(output, /^schedule dump /m);
    assert.match(output, /^The application "shop" is deleted\.$/m);
    assert.match(output, /^The volume shop_shared stays, because it is used by application "wiki"\.$/m);
    assert.match(output, /^The volume shop_external stays, because it is external/m);
    assert.deepEqual(await volumeNames(), ["shop_external", "shop_shared", "wiki_pages"]);
    assert.doesNotMatch(await run("secret list"), /shop_key/);
    assert.match(await run("secret list"), /shopping_key/);
    assert.doesNotMatch(await run("apps") + await run("list -A"), /shop|dump/);
    assert.match(await run("check shop", { code: 3 }), /no application or workload has this name/);
  });

  await t.step(
    "a repetition deletes what has become unused, and still keeps the external volume",
    async () => {
      await run("remove --purge --yes wiki");
      await run("remove --purge --yes shop");
      assert.deepEqual(await volumeNames(), ["shop_external"]);
      assert.match(
        await run("remove --purge shop"),
        /^Nothing was deleted: the cluster has no application "shop"\. Only the following remains\.\nThe volume shop_external stays/,
      );
      assert.equal(
        await run("remove --purge wiki"),
        'Nothing was deleted: the cluster has no application "wiki", and no data of it.\n',
      );
      assert.deepEqual(
        n2.running.records.list("").map(({ key }) => key).filter((key) => /wiki|^folder/.test(key)),
        ["name-owner/wiki@purged"],
      );
    },
  );

  await t.step("a volume that two applications declare goes with the second one", async () => {
    await deploy("blog", ["media"]);
    await run("down blog");
    await deploy("forum", ["media"]);
    assert.match(
      await run("remove --purge --yes blog"),
      /media stays, because it is used by application "forum"/,
    );
    await run("remove --purge --yes forum");
    assert.deepEqual(await volumeNames(), ["shop_external"]);
  });

  await t.step("set-aside data keeps its owner after the volume from which it came is deleted", async () => {
    const setAside = "uploads-20270101-000000";
    await deploy("copier", [setAside], [setAside]);
    await run("remove --purge --yes copier");
    await deploy("gallery", ["uploads"]);
    await run("down gallery");
    const volumeIds = n1.running.volumeRecords.holders("uploads").map(({ id }) => id);
    await clientOf(n1, PurgeService).purge({ application: "gallery", volumeIds });
    assert.deepEqual(await volumeNames(), ["shop_external", setAside]);
    await run("remove --purge --yes gallery");
    assert.deepEqual(await volumeNames(), ["shop_external"]);
  });

  await t.step("another application's volume stays outdated after a migration back to Docker", async () => {
    await deploy("viewer", ["photos_files"], ["photos_files"]);
    await run("down viewer");
    await deploy("photos", ["photos_files"]);
    await run("stop photos");
    await clientOf(n1, AppService).markOutdated({ application: "viewer", volumes: ["photos_files"] });
    // The second purge no longer finds the volume in the inventory.
    for (let round = 0; round < 2; round++) await run("remove --purge --yes viewer");
    const reason = /"viewer" has migrated this volume back/;
    for (const line of ["start photos", "restart photos", "scale photos/web=2"]) {
      assert.match(await run(line, { code: 1 }), reason);
    }
    await run("down photos");
    await assert.rejects(deploy("photos", ["photos_files"]), reason);
    await run("volume remove photos_files");
    for (const name of ["viewer", "photos"]) {
      await run(`remove --purge --yes ${name}`);
      assert(!new AppStore(n1.running.records).isKnown(name));
    }
  });

  await t.step("nothing is left once root has cleared each node", async () => {
    const store = new AppStore(n1.running.records);
    const dockerMigration = { node: "n2", nodeId: n2.running.cluster.membership.self.id };
    const volumes = [{ node: "n1", path: "/srv/cal", volume: "cal.srv.cal--node" }];
    await store.directories.put("cal", create(AppFoldersSchema, { dockerMigration, volumes }));
    const remainsAfter = async (node: typeof n1, isNodeCleared: boolean) => {
      await clientOf(node, PurgeService).purge({ application: "cal", isNodeCleared });
      const { docker, convertedPaths } = await clientOf(node, AppService).getInventory({
        application: "cal",
      });
      return [docker?.node?.name, convertedPaths.length];
    };
    assert.deepEqual(await remainsAfter(n2, false), ["n2", 1]);
    assert.deepEqual(await remainsAfter(n2, true), [undefined, 1]);
    assert.deepEqual(await remainsAfter(n1, true), [undefined, 0]);
    assert(!store.isKnown("cal"));
  });

  await t.step("a node that is cut off deletes nothing", async () => {
    await run("secret set mail_key", { stdin: "value" });
    const heal = isolate(n1, [n2]);
    const api = `127.0.0.1:${n1.running.apiAddress.port}`;
    const { code, err } = await runCli(["remove", "--purge", "--yes", "mail", "--api", api]);
    assert.equal(code, 1);
    assert.match(err, /cannot tell who else uses the data/);
    const purge = clientOf(n1, PurgeService).purge({ application: "mail", secrets: ["mail_key"] });
    await assert.rejects(purge, /cannot tell who else uses the data/);
    assert(n1.running.records.get("secret/mail_key"));
    heal();
  });
});

Deno.test("the purge of a scope treats each kind of record as its row says", async () => {
  await using cluster = await startNodes(["n1", "n2"], () => ({
    isEnrolled: true,
    cluster: { respawn: true },
  }));
  const [node] = cluster.nodes;
  for (const { engine } of cluster.nodes) engine.onExec = withoutShell();
  const { records, apiAddress, cluster: { membership: { self } } } = node.running;
  const run = async (line: string) => {
    const { code, out, err } = await runCli([...line.split(" "), "--api", `127.0.0.1:${apiAddress.port}`], {
      stdin: new Blob(["value"]).stream(),
    });
    assert.equal(code, 0, out + err);
    await untilRecordsAgree(cluster.nodes);
  };
  const keysWhere = (matches: (rules: KindRules) => boolean) =>
    records.list("").map(({ key }) => key).filter((key) => matches(rulesOf(key)));
  const isPurged = ({ atPurge }: KindRules) => atPurge !== "stays";

  await run("spawn web:1 --name zoo-job --memory 64");
  await until("the workload's request is stored", () => records.list("request/").length > 0);
  await run("secret set zoo_key");
  await run("spawn web:1 --name zoo-dump --memory 64 --volume zoo_db:/data --schedule @yearly");
  await run(`spawn web@sha256:${"1".repeat(64)} --name zoo-base --memory 64 --runtime runc --pool 1`);
  const template = {
    imageRef: "web:1",
    memory: 64,
    health: { test: ["CMD", "true"] },
    constraints: ["node.name=n1"],
    mounts: [{ type: "volume" as const, source: "zoo_db", target: "/db" }],
  };
  const application = { name: "zoo", services: [{ name: "web", template }] };
  await Array.fromAsync(clientOf(node, AppService).deploy({ application }));
  await Deno.mkdir(`${node.dataDir}/volumes/zoo_db/data`, { recursive: true });
  await run("backup zoo");

  // These records need real directories, images, API tokens, other machines or much time.
  const { id: nodeId } = self, none = new Uint8Array();
  const name = "hypercore.internal/zoo/web:latest";
  await new ImageRecords(records).put({ name, digest: `sha256:${"1".repeat(64)}`, nodeId, nodeName: "n1" });
  await new PortAccessRecords(records).put(tcpPort(5432), { owner: "zoo" });
  await records.put(`schedule-run/${new ScheduleRecords(records).list()[0].id}`, none);
  await records.put(
    "folder/1@lost",
    toBinary(FolderRecordSchema, create(FolderRecordSchema, { owner: "zoo" })),
  );
  const token = { name: "zoo", role: "read", scope: "zoo,zoo-*" } as const;
  await records.put("api-token/1", toBinary(TokenRecordSchema, create(TokenRecordSchema, { token })));
  await run("token update --scope zoo,zoo-* --replicas 9");
  await records.put("denied/lost", none);
  for (const kind of ["app-hostnames", "app-images", "app-folders", "app-home"] as const) {
    await records.put(`${kind}/zoo`, none);
  }
  for (const kind of ["home", "failback"] as const) await records.put(`${kind}/zoo@lost`, none);
  for (const kind of ["content", "read-folder", "moved-away"] as const) {
    await records.put(`${kind}/zoo/1`, none);
  }
  const neighbors = ["moved-away/zoom/1", "failback/zoom@lost"] as const;
  for (const key of neighbors) await records.put(key, none);
  const lacking = prefixesWhere(isPurged).filter((prefix) => records.list(prefix).length === 0);
  assert.deepEqual(lacking, [], "give the scope a record of each of these kinds");
  const ofCluster = keysWhere((rules) => !isPurged(rules));

  await run("remove --purge --scope zoo,zoo-* --yes");
  await until("the workload's request is deleted", () => records.list("request/").length === 0);
  assert.deepEqual(keysWhere(isPurged).sort(), neighbors.toSorted());
  assert.deepEqual(ofCluster.filter((key) => records.get(key) === undefined), []);
});
