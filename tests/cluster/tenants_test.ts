import assert from "node:assert/strict";
import { createAsyncIterable } from "@connectrpc/connect/protocol";
import { MAX_SCOPE_SECRETS } from "../../agent/cluster/secrets/mod.ts";
import { SecretRecords } from "../../agent/cluster/secrets/secret_records.ts";
import type { Images } from "../../agent/storage/images/images.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import { ImageService } from "../../proto/gen/hypercore/v1/image_pb.ts";
import { PurgeService } from "../../proto/gen/hypercore/v1/inventory_pb.ts";
import { TokenService } from "../../proto/gen/hypercore/v1/token_pb.ts";
import { WorkloadService } from "../../proto/gen/hypercore/v1/workload_pb.ts";
import type { Image } from "../../runtime/image/mod.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, NO_IMAGES, startNodes, untilRecordsAgree } from "./nodes.ts";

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
  await using cluster = await startNodes(["n1", "n2", "n3"], (name) => ({
    parts: { token: ADMIN, images: imageStore(name === "n2" ? onN2 : new Map()) },
  }));
  const nodes = [...cluster.nodes];
  const [n1, n2, n3] = nodes;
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
      mounts: volumes.map((source) => ({ type: "volume", source, target: `/${source}` })),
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
    await run(ADMIN, "remove --purge --scope acme,acme-* --yes");
    await until("n2 has only zeta's build", () => onN2.size === 1);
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
});
