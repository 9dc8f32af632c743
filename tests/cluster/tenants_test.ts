import assert from "node:assert/strict";
import { globSync } from "node:fs";
import { createAsyncIterable } from "@connectrpc/connect/protocol";
import { MAX_SCOPE_SECRETS } from "../../agent/cluster/secrets/mod.ts";
import { SecretRecords } from "../../agent/cluster/secrets/secret_records.ts";
import { MAX_STREAMS_PER_SCOPE } from "../../agent/cluster/state/scoped_events.ts";
import type { Images } from "../../agent/storage/images/images.ts";
import { memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { ImageService } from "../../proto/gen/hypercore/v1/image_pb.ts";
import { PurgeService } from "../../proto/gen/hypercore/v1/inventory_pb.ts";
import { BackupFileService } from "../../proto/gen/hypercore/v1/backup_files_pb.ts";
import { OffsiteService } from "../../proto/gen/hypercore/v1/offsite_pb.ts";
import { ScheduleService } from "../../proto/gen/hypercore/v1/schedule_pb.ts";
import { TokenService } from "../../proto/gen/hypercore/v1/token_pb.ts";
import { WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import type { Image } from "../../runtime/image/mod.ts";
import { RuntimeError } from "../../runtime/lib/errors.ts";
import { MemoryEngine, withoutShell } from "../../runtime/testing/memory_engine.ts";
import { startTarget } from "../support/offsite_targets.ts";
import { until } from "../support/until.ts";
import { MirroredShop, VOLUME } from "./mirrored_shop.ts";
import { clientOf, NO_IMAGES, startNodes, type TestNode, untilRecordsAgree } from "./nodes.ts";

const ADMIN = "the-token-in-the-data-dir";

/** Returns an image store that keeps what is loaded under a name. */
function imageStore(stored: Map<string, Image>): Images {
  return {
    ...NO_IMAGES,
    load(_archive, { name = "" }) {
      const digest = `sha256:${String(stored.size).repeat(64)}`;
      stored.set(name, { name, digest, sizeBytes: 1, createdAtMs: 1, platform: "" });
      return Promise.resolve([stored.get(name)!]);
    },
    list: () => Promise.resolve([...stored.values()]),
    remove: (name) => stored.delete(name) ? Promise.resolve() : NO_IMAGES.remove(name),
  };
}

Deno.test("a scope is a tenant", async (t) => {
  const onN2 = new Map<string, Image>();
  await using stack = new AsyncDisposableStack();
  const dataDir = await Deno.makeTempDir({ prefix: "hc-tenants-" });
  stack.defer(() => Deno.remove(dataDir, { recursive: true }));
  const ofN3 = { identity: memoryIdentity(), engine: new MemoryEngine() };
  const imagesOfN2 = imageStore(onN2);
  const cluster = stack.use(
    await startNodes(["n1", "n2", "n3"], (name) => ({
      config: name === "n3" ? { dataDir } : {},
      parts: { token: ADMIN, images: name === "n2" ? imagesOfN2 : NO_IMAGES, ...name === "n3" && ofN3 },
    })),
  );
  const nodes = [...cluster.nodes];
  const [n1, n2, n3] = nodes;
  ofN3.engine.onExec = withoutShell();
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const as = (token: string) => ({ headers: { authorization: `Bearer ${token}` } });
  const run = async (token: string, line: string, expected = 0) => {
    const { code, out, err } = await runCli([
      ...line.split(" "),
      "--api",
      `127.0.0.1:${n1.running.apiAddress.port}`,
    ], {
      env: { HYPERCORE_TOKEN: token },
      stdin: new Blob(["value"]).stream(),
    });
    assert.equal(code, expected, `${line}: ${out}${err}`);
    await untilRecordsAgree(nodes);
    return err + out;
  };
  const newToken = async (name: string, scope: string, managesData = true) => {
    const request = {
      name,
      role: "operate",
      scope,
      managesData,
      images: ["web"],
      domains: ["*.example.org"],
    };
    const { token } = await clientOf(n1, TokenService).create(request, as(ADMIN));
    await untilRecordsAgree(nodes);
    return token;
  };
  const deploy = async (token: string, name: string, volumes: string[]) => {
    const template = {
      imageRef: "web:1",
      memory: 64,
      health: { test: ["CMD", "true"] },
      constraints: ["node.name=n2"],
      mounts: volumes.map((source) => ({ type: "volume" as const, source, target: `/${source}` })),
      ports: { 80: 80 },
      domains: [`${name}.example.org`],
      labels: { team: "web" },
    };
    const application = { name, services: [{ name: "web", template }] };
    const events = await Array.fromAsync(clientOf(n1, AppService).deploy({ application }, as(token)));
    for (const volume of volumes) {
      await Deno.mkdir(`${n2.dataDir}/volumes/${volume}/data`, { recursive: true });
      await Deno.writeTextFile(`${n2.dataDir}/volumes/${volume}/data/of-${name}`, name);
    }
    await untilRecordsAgree(nodes);
    return events.flatMap(({ event }) => event.case === "plan" ? event.value.warnings : []).join();
  };
  const build = async (token: string, name: string) => {
    await clientOf(n2, ImageService).load(
      createAsyncIterable([{ name: `hypercore.internal/${name}` }]),
      as(token),
    );
    await untilRecordsAgree(nodes);
  };
  const acme = await newToken("acme", "acme,acme-*");
  const ci = await newToken("ci", "acme,acme-*", false);
  const zeta = await newToken("zeta", "zeta-*");

  await t.step("it follows its own events on all nodes, and deploys without a warning", async () => {
    const { events } = n1.running.cluster;
    const end = new AbortController();
    const options = { ...as(ci), signal: end.signal };
    const readers = events.readers;
    const first = Promise.all([
      clientOf(n1, ClusterAdminService).watchCluster({}, options)[Symbol.asyncIterator]().next(),
      clientOf(n1, WorkloadService).watchEvents({}, options)[Symbol.asyncIterator]().next(),
    ]);
    await until("both streams are open", () => events.readers === readers + 2);
    await deploy(zeta, "zeta-web", ["zeta-web_db"]);
    assert.doesNotMatch(await deploy(acme, "acme-web", ["acme-web_db", "acme"]), /Traefik|0\.4\.0/);
    const [ofCluster, ofWorkload] = await first;
    end.abort();
    assert.match(ofCluster.value.name, /^acme-web/);
    assert.equal(ofWorkload.value.id, n1.running.cluster.core.replicas("acme-web")[0].workload.id);
    await until("both streams are closed", () => events.readers === readers);
  });

  await t.step("it cannot use up the streams of events, even with several tokens", async () => {
    const { events } = n1.running.cluster;
    const end = new AbortController();
    const watch = (token: string) =>
      Array.fromAsync(
        clientOf(n1, ClusterAdminService).watchCluster({}, { ...as(token), signal: end.signal }),
      );
    const readers = events.readers;
    const open = Promise.allSettled([...Array(MAX_STREAMS_PER_SCOPE).fill(acme), zeta].map(watch));
    await until("the streams are open", () => events.readers === readers + MAX_STREAMS_PER_SCOPE + 1);
    await assert.rejects(watch(ci), /streams of events for this scope/);
    end.abort();
    await open;
  });

  await t.step("it manages its own secrets, up to a limit", async () => {
    await run(zeta, "secret set zeta-web_key");
    for (const name of ["acme-web_key", "acme-unused", "acme_old"]) await run(acme, `secret set ${name}`);
    await run(acme, "secret remove acme_old");
    assert.deepEqual((await run(acme, "secret list")).match(/^(acme|zeta)\S*/gm), [
      "acme-unused",
      "acme-web_key",
    ]);
    for (const verb of ["set", "remove"]) {
      assert.match(await run(acme, `secret ${verb} zeta-web_key`, 1), /with this token/);
    }
    const secrets = new SecretRecords(n1.running.records);
    const large = ["acme-a", "acme-b", "acme-c"];
    for (const name of large) await secrets.set(name, new Uint8Array(400_000));
    assert.match(await run(acme, "secret set acme-more", 1), /bytes of secrets, and the limit is 1048576/);
    await run(acme, "secret set acme-web_key");
    for (const name of large) await secrets.remove(name);
    await Promise.all(
      Array.from({ length: MAX_SCOPE_SECRETS }, (_, at) => secrets.set(`zeta-${at}`, new Uint8Array(1))),
    );
    assert.match(await run(zeta, "secret set zeta-more", 1), /128 secrets already/);
    await run(zeta, "secret set zeta-web_key");
  });

  await t.step("it backs up, reads, restores and exports its own data", async () => {
    await run(zeta, "backup create zeta-web");
    await run(acme, "backup create acme-web");
    assert.match(await run(acme, "backup list acme-web"), /acme-web_db/);
    assert.match(await run(acme, "backup list acme-web/web:/acme-web_db"), /of-acme-web/);
    await run(acme, "backup restore acme-web --yes");
    await run(acme, "volume restore acme-web_db --as acme-copy");
    assert.match(await run(acme, "volume export acme-copy"), /of-acme-web/);
    await run(acme, "volume remove --backups acme");
  });

  await t.step("it reaches no data of others, and a token without --data reaches none", async () => {
    const [{ id }] = n1.running.volumeRecords.holders("zeta-web_db");
    const lines = (app: string) => [
      `backup create ${app}`,
      `backup list ${app}`,
      `backup list ${app}_db:/`,
      `backup restore ${app} --yes`,
      ...["backup", "restore", "export", "remove", "remove --backups"].map((verb) =>
        `volume ${verb} ${app}_db`
      ),
    ];
    for (const line of [...lines("zeta-web"), "volume restore acme-web_db --as zeta-x"]) {
      assert.match(await run(acme, line, 1), /with this token/);
    }
    assert.doesNotMatch(await run(acme, `volume restore ${id} --as acme-x`, 1), /zeta/);
    assert.match(await run(acme, "backup list zeta-web/web:/zeta-web_db", 1), /no workload with this id/);
    for (const line of [...lines("acme-web"), "secret list", "secret set acme_x"]) {
      assert.match(await run(ci, line, 1), /token update ci --data/);
    }
  });

  await t.step("it does not restore a volume outside its scope that its application mounts", async () => {
    await deploy(ADMIN, "acme-old", ["common"]);
    await run(ADMIN, "backup create acme-old");
    assert.match(await run(acme, "backup restore acme-old --yes", 1), /only the volumes in the scope/);
  });

  await t.step("it sees its own certificates, and removes its own builds through any node", async () => {
    assert.deepEqual((await run(ci, "certificates")).match(/\S+\.example\.org/g), [
      "acme-old.example.org",
      "acme-web.example.org",
    ]);
    await build(zeta, "zeta-web/web");
    for (const service of ["web", "old"]) await build(ci, `acme-web/${service}`);
    await run(ci, "image remove hypercore.internal/acme-web/old");
    assert.match(await run(ci, "image remove hypercore.internal/zeta-web/web", 1), /only the builds of its/);
    assert.deepEqual((await run(ci, "image list")).match(/(?<=internal\/)[^:]+/g), ["acme-web/web"]);
  });

  await t.step("a neighbor that is down keeps a volume that looks like the tenant's", async () => {
    const solo = await newToken("solo", "solo");
    await deploy(ADMIN, "solo-eu", ["solo_eu_db"]);
    await run(ADMIN, "down solo-eu");
    await run(ADMIN, "volume create solo_eu_db-20260101-000000");
    await run(ADMIN, "volume create solo_db");
    assert.deepEqual((await run(solo, "volume list")).match(/solo\S+/g), ["solo_db"]);
    for (const verb of ["export", "remove"]) {
      assert.match(await run(solo, `volume ${verb} solo_eu_db`, 1), /with this token/);
    }
    await run(ADMIN, "remove --purge --scope solo --yes");
    assert.deepEqual(
      n1.running.volumeRecords.holders().map(({ name }) => name).filter((name) => name.startsWith("solo"))
        .sort(),
      ["solo_eu_db", "solo_eu_db-20260101-000000"],
    );
  });

  await t.step(
    "a purge deletes the scope's schedules, and keeps what a neighbor's schedule uses",
    async () => {
      const schedules = clientOf(n1, ScheduleService);
      const schedule = (name: string, imageRef: string, volumes: string[] = []) => {
        const mounts = volumes.map((source) => ({ type: "volume" as const, source, target: "/data" }));
        return schedules.create(
          { cron: "0 3 1 1 *", request: { name, imageRef, memory: 64, mounts } },
          as(ADMIN),
        );
      };
      await run(ADMIN, "volume create cron-a_db");
      await build(ADMIN, "cron-a/web:latest");
      await schedule("cron-tidy", "web:1");
      await schedule("dump", "web:1", ["cron-a_db"]);
      await schedule("zeta-report", "hypercore.internal/cron-a/web", ["cron-a_db"]);
      await deploy(ADMIN, "cron-b", ["zeta-archive"]);
      const output = await run(ADMIN, "remove --purge --scope cron-* --yes", 1);
      assert.match(output, /volume cron-a_db .* used by schedule "zeta-report"/);
      assert.match(output, /build \S+cron-a\S+ cannot be deleted/);
      assert.match(output, /volume zeta-archive .* used by the scope "zeta-\*"/);
      assert.deepEqual((await run(ADMIN, "list")).match(/cron-tidy|dump|zeta-report/g), [
        "zeta-report",
      ]);
      assert(onN2.has("hypercore.internal/cron-a/web:latest"));
      await run(ADMIN, "remove zeta-report");
      await run(ADMIN, "volume remove zeta-archive");
    },
  );

  await t.step("a purge fails if a node cannot delete its builds", async () => {
    const { remove } = imagesOfN2;
    imagesOfN2.remove = () =>
      Promise.reject(new RuntimeError("unavailable", "Cannot reach containerd", { isWhole: true }));
    assert.match(
      await run(ADMIN, "remove --purge --scope cron-* --yes", 1),
      /Node n2 still has .*containerd/,
    );
    await assert.rejects(newToken("next", "cron-a"), /has not finished/);
    imagesOfN2.remove = remove;
    await run(ADMIN, "remove --purge --scope cron-* --yes");
    assert(!onN2.has("hypercore.internal/cron-a/web:latest"));
  });

  await t.step("the purge of an application deletes its builds on all nodes", async () => {
    for (const name of ["zeta-old/web", "zeta-old-eu/web"]) await build(zeta, name);
    assert.match(
      await run(ADMIN, "remove --purge zeta-old --yes"),
      /build hypercore.internal\/zeta-old\/web/,
    );
    assert.deepEqual([...onN2.keys()].join().match(/zeta-old[^/]*/g), ["zeta-old-eu"]);
    assert.deepEqual((await run(zeta, "image list")).match(/zeta-old[^/]*/g), ["zeta-old-eu"]);
    await run(ADMIN, "remove --purge zeta-old-eu --yes");
  });

  await t.step("a purge deletes nothing that the administrator has not confirmed", async () => {
    await run(acme, "spawn web:1 --name acme-job --memory 64 --node n2");
    const listed = await run(ADMIN, "remove --purge --scope acme,acme-*", 2);
    for (
      const part of [
        "token ci",
        "workload acme-job",
        "volume acme-copy",
        "volume acme ",
        "secret acme-unused",
      ]
    ) {
      assert(listed.includes(`  ${part}`), `${part} is missing from\n${listed}`);
    }
    assert.doesNotMatch(listed, /zeta/);
    const request = { scope: "acme,acme-*", agreed: ["token acme"] };
    await assert.rejects(clientOf(n1, PurgeService).purgeScope(request, as(ADMIN)), /token ci was not in/);
    assert.match(await run(ADMIN, "remove --purge --scope acme-* --yes", 1), /overlapping scope/);
    assert.match(await run(ADMIN, "remove --purge --scope * --yes", 1), /give a name/);
    assert.match(await run(acme, "remove --purge --scope acme,acme-* --yes", 1), /needs the role "admin"/);
    assert.match(await run(acme, "events --since 1h --until 0s"), /acme-job/);
  });

  await t.step("a purge keeps what others use, and the names stay blocked", async () => {
    await deploy(ADMIN, "report", ["acme-shared"]);
    await run(ADMIN, "down report");
    const output = await run(ADMIN, "remove --purge --scope acme,acme-* --yes", 1);
    assert.match(output, /volume acme-shared .* used by application "report"/);
    assert.match(await run(acme, "list", 1), /requires a valid token/);
    await assert.rejects(newToken("next", "acme-web"), /purge of "acme-\*" has not finished/);
    await run(ADMIN, "remove --purge report --yes");
  });

  await t.step("the next owner of the names finds nothing", async () => {
    assert.match(await run(ADMIN, "remove --purge --scope acm-* --yes"), /had no token, workload or data/);
    assert.match(await run(ADMIN, "remove --purge --scope acme,acme-* --yes"), /Deleted the scope/);
    assert.deepEqual([...onN2.keys()], ["hypercore.internal/zeta-web/web:latest"]);
    const next = await newToken("acme", "acme,acme-*");
    for (
      const line of [
        "list",
        "apps",
        "volume list",
        "secret list",
        "image list",
        "events --since 1h --until 0s",
      ]
    ) {
      assert.doesNotMatch(await run(next, line), /acme/, line);
    }
    for (const line of ["logs acme-job", "backup list acme-web", "volume restore acme-web_db"]) {
      await run(next, line, 1);
    }
    assert.deepEqual(
      nodes.flatMap(({ engine }) => engine.listLogs()).filter(({ name }) => name.startsWith("acme")),
      [],
    );
    assert.match(await run(zeta, "backup list zeta-web"), /zeta-web_db/);
  });

  await t.step("with a node down, a purge deletes what it can, and does not finish", async () => {
    await run(ADMIN, "volume create acme_far --node n3");
    await run(ADMIN, "secret set acme_key");
    const downId = n3.running.cluster.membership.self.id;
    await nodes.pop()![Symbol.asyncDispose]();
    await until("n3 is down", () => n1.running.cluster.core.unreachable([downId]).length > 0);
    const output = await run(ADMIN, "remove --purge --scope acme,acme-* --yes", 1);
    assert.match(output, /volume acme_far .* because node n3 is down/);
    assert.doesNotMatch(await run(ADMIN, "secret list"), /acme/);
    await assert.rejects(newToken("next", "acme"), /has not finished/);
  });

  await t.step("the purge finishes once the node is back", async () => {
    const { host, port } = n1.running.cluster.membership.self.address;
    const machine = {
      config: { dataDir },
      cluster: { joins: [`${host}:${port}`] },
      parts: { token: ADMIN, ...ofN3 },
    };
    nodes.push(...stack.use(await startNodes(["n3"], () => machine)).nodes);
    await until(
      "n3 is back",
      () =>
        nodes.every(({ running }) =>
          running.cluster.core.nodes().filter(({ life, header }) => life === "live" && header).length === 3
        ),
    );
    await untilRecordsAgree(nodes);
    assert.match(await run(ADMIN, "remove --purge --scope acme,acme-* --yes"), /volume acme_far/);
    assert.doesNotMatch(await run(await newToken("next", "acme"), "volume list"), /acme/);
  });
});

Deno.test("the purge of a scope deletes a mirrored volume on all nodes", async () => {
  await using shop = new MirroredShop();
  const { holder, mirror, voter } = await shop.start();
  const [{ id }] = holder.running.volumeRecords.holders(VOLUME);
  const hasCopy = ({ dataDir }: TestNode) =>
    globSync([`volumes/${VOLUME}`, `volumes/.mirrors/*${id}*`], { cwd: dataDir }).length > 0;
  const purge = (scope: string) => clientOf(voter, PurgeService).purgeScope({ scope });
  assert.deepEqual((await purge("shop-*")).remaining, []);
  assert(hasCopy(holder) && hasCopy(mirror));
  assert.deepEqual((await purge("shop")).remaining, []);
  await until("no node has a copy", () => !shop.nodes.some(hasCopy));
});

Deno.test("a tenant on a single machine with an offsite target", async (t) => {
  await using target = await startTarget("folder");
  await using cluster = await startNodes(["n1"], () => ({ parts: { token: ADMIN } }));
  const [node] = cluster.nodes;
  node.engine.onExec = withoutShell();
  const admin = { headers: { authorization: `Bearer ${ADMIN}` } };
  const request = { name: "acme", role: "operate", scope: "acme", managesData: true };
  const { token } = await clientOf(node, TokenService).create(request, admin);
  const tenant = { headers: { authorization: `Bearer ${token}` } };
  const [apps, offsite] = [clientOf(node, AppService), clientOf(node, OffsiteService)];
  const deploy = async () => {
    const mounts = [{ type: "volume" as const, source: "acme_db", target: "/db" }];
    const template = { imageRef: "web:1", memory: 64, health: { test: ["CMD", "true"] }, mounts };
    await Array.fromAsync(
      apps.deploy({ application: { name: "acme", services: [{ name: "web", template }] } }, admin),
    );
  };
  const ofAcme = { application: "acme", offsite: true };
  await deploy();
  await Deno.mkdir(`${node.dataDir}/volumes/acme_db/data`, { recursive: true });
  await Deno.writeTextFile(`${node.dataDir}/volumes/acme_db/data/rows`, "rows");
  await offsite.set({ target: { url: target.url } }, admin);

  await t.step("it backs up its application, but not twice in a row", async () => {
    assert.deepEqual((await apps.backup(ofAcme, tenant)).moment!.volumes, ["acme_db"]);
    await assert.rejects(apps.backup(ofAcme, tenant), /every 5 minutes/);
  });

  await t.step("it reads no offsite backup from before a purge of the application", async () => {
    const [{ id }] = node.running.volumeRecords.holders("acme_db");
    await Array.fromAsync(apps.remove({ application: "acme" }, admin));
    await clientOf(node, PurgeService).purge({ application: "acme", volumeIds: [id] }, admin);
    await assert.rejects(offsite.restore({ volume: "acme_db" }, tenant), /it has no offsite backup$/);
    const files = clientOf(node, BackupFileService).list(
      { source: "acme_db", path: "/", offsite: true },
      tenant,
    );
    await assert.rejects(Array.fromAsync(files), /it has no offsite backup$/);
    await deploy();
    assert.deepEqual((await apps.listBackups(ofAcme, tenant)).moments, []);
    await assert.rejects(apps.restore(ofAcme, tenant), /it has no offsite backup/);
    assert.notDeepEqual((await apps.listBackups(ofAcme, admin)).moments, []);
  });

  await t.step("it does not learn the target's address from an error", async () => {
    await Deno.remove(`${target.url}/config`);
    const namesTarget = (error: Error) => error.message.includes(target.url);
    await assert.rejects(apps.listBackups(ofAcme, admin), namesTarget);
    await assert.rejects(
      apps.listBackups(ofAcme, tenant),
      /Cannot use the offsite backups: their storage [^/]+$/,
    );
  });
});
