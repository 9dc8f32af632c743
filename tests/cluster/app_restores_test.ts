import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { Replacements } from "../../agent/storage/volumes/replacements.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { RepositoryService } from "../../proto/gen/hypercore/v1/backup_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, fakeMachine, startNodes, untilRecordsAgree } from "./nodes.ts";

const application = "shop";

/** Returns a database on n2, and services without volumes on n1. "web" migrates the database over the network. */
function shop(webImage: string, name = application) {
  const service = (name: string, node: string, template: object) => ({
    name,
    template: {
      memory: 64,
      health: { test: ["CMD", "true"] },
      constraints: [`node.name=${node}`],
      ...template,
    },
  });
  const mounts = [{ type: "volume", source: `${name}_db`, target: "/data" }];
  const services = [
    service("db", "n2", { imageRef: "db:1", mounts }),
    {
      ...service("web", "n1", { imageRef: webImage }),
      dependsOn: [{ service: "db", condition: "started" as const, restart: true }],
    },
    {
      ...service("edge", "n1", { imageRef: "edge:1" }),
      dependsOn: [{ service: "web", condition: "started" as const }],
    },
  ];
  return { name, services };
}

Deno.test("a restore undoes an update and the deletion of a volume", async (t) => {
  const digests = new Map(
    ["db:1", "edge:1", "web:1", "web:2"].map((image, i) => [image, `sha256:${`${i + 1}`.repeat(64)}`]),
  );
  const images = {
    ...fakeMachine().images,
    resolve: (image: string) => Promise.resolve(digests.get(image)!),
  };
  await using cluster = await startNodes(["n1", "n2"], () => ({ parts: { images } }));
  const { nodes } = cluster;
  const [n1, n2] = nodes;
  for (const { engine } of nodes) {
    engine.onExec = withoutShell();
    for (const [image, digest] of digests) engine.digests.set(image, digest);
  }
  const apps = clientOf(n1, AppService);
  const run = async (line: string, expectedCode = 0) => {
    const { code, out, err } = await runCli([
      ...line.split(" "),
      "--api",
      `127.0.0.1:${n1.running.apiAddress.port}`,
    ]);
    assert.equal(code, expectedCode, out + err);
    await untilRecordsAgree(nodes);
    return out + err;
  };
  const dir = `${n2.dataDir}/volumes/shop_db/data`;
  const deploy = async (webImage: string) => {
    const { event } = (await Array.fromAsync(apps.deploy({ application: shop(webImage) }))).at(-1)!;
    assert.equal(event.case === "outcome" && event.value.problem, "");
    await Deno.mkdir(dir, { recursive: true });
    await until("the earlier version has drained", () => runningWeb() === webImage);
    await untilRecordsAgree(nodes);
  };
  const write = (text: string) => Deno.writeTextFileSync(`${dir}/text`, text);
  const read = () => Deno.readTextFileSync(`${dir}/text`);
  // Warnings and the elapsed time follow the line of JSON.
  const json = async (line: string) => JSON.parse((await run(`${line} --json`)).split("\n")[0]);
  const backUp = async () => (await json("backup shop")).at as string;
  const runningWeb = () =>
    n1.running.cluster.core.replicas(application).map(({ workload }) => workload)
      .filter(({ status, sourceRequest }) =>
        status === "running" && sourceRequest!.replica!.service === "web"
      )
      .map(({ sourceRequest }) => sourceRequest!.imageRef).join();

  await deploy("web:1");
  write("schema 1");
  const first = await backUp();
  await deploy("web:2");
  write("schema 2");

  await t.step("a service with another image stops before the data goes back", async () => {
    const { prototype, prototype: { offer } } = Replacements;
    const seen: string[] = [];
    prototype.offer = () => {
      seen.push(runningWeb());
      return Promise.reject(new Error("the disk has failed"));
    };
    await run("backup restore shop", 1).finally(() => prototype.offer = offer);
    assert.deepEqual([seen, read()], [[""], "schema 2"]);
    await until("the failed restore has started it again", () => runningWeb() === "web:2");

    const text = await run("backup restore shop --yes");
    assert.match(text, /web stays stopped: it has the image web:2, but the backup was made with web:1\./);
    assert.match(text, /hypercore up\n.*: hypercore start shop\/web\n/);
    assert.match(
      text,
      /^warning: everything written since .* will be gone[^]*^warning: web will stay stopped/m,
    );
    assert.deepEqual([runningWeb(), read()], ["", "schema 1"]);
    assert.match(await run("apps shop"), /web: a restore has left it stopped: it has the image web:2/);
    for (const line of ["ps -a --json shop/web", "inspect shop/web"]) {
      assert.match(await run(line), /reason.*a restore has left it stopped: it has the image web:2/);
    }
  });

  await t.step("only a command that names the service starts it", async () => {
    assert.match(await run("restart shop", 1), /a restore has left "web" stopped/);
    assert.match(await run("start shop/edge", 1), /a restore has left "web" stopped/);
    assert.match(await run("update shop/edge --image db:1", 1), /a restore has left "web" stopped/);
    assert.match(await run("scale shop/edge=2", 1), /a restore has left "web" stopped/);
    // A new database would give "web" new replicas.
    assert.match(await run("update shop/db --image edge:1", 1), /a restore has left "web" stopped/);
    assert.equal(runningWeb(), "");
  });

  await t.step("the service stays stopped after a removal that did not take effect", async () => {
    // The agent rejects this removal at its last step, and so leaves the same records as a crash there.
    const removal = Array.fromAsync(apps.remove({ application, onlyIfWithheld: true }));
    await assert.rejects(removal, /may already have served clients/);
    assert.match(await run("restart shop", 1), /a restore has left "web" stopped/);
  });

  await t.step("a backup records the image of the data, not that of the stopped service", async () => {
    await backUp();
    await run("start shop/web");
    await run("restart shop/edge");
    assert.match(await run("backup restore shop"), /web stays stopped: .* made with web:1\./);
    await deploy("web:1");
    assert.equal(runningWeb(), "web:1");
  });

  await t.step("a completed migration with another image does not run again in a restart", async () => {
    const { services } = shop("web:1");
    const template = { imageRef: "web:2", memory: 64, restart: "no", constraints: ["node.name=n1"] };
    const migrations = () =>
      n1.running.cluster.core.replicas(application).map(({ workload }) => workload)
        .filter(({ sourceRequest }) => sourceRequest!.replica!.service === "migrate");
    await Array.fromAsync(
      apps.deploy({
        application: { name: application, services: [...services, { name: "migrate", template }] },
      }),
    );
    const [{ id }] = migrations();
    n1.engine.exit(id, 0);
    await until("the migration has completed", () => migrations()[0].status === "completed");
    await untilRecordsAgree(nodes);
    assert.match(await run("backup restore shop"), /migrate stays stopped/);
    assert.match(await run("restart shop", 1), /a restore has left "migrate" stopped/);
    await run("rollback shop");
    await until("the migration is removed", () => migrations().length === 0);
  });

  await t.step("a deleted volume comes back on its node while the application is down", async () => {
    await run("remove shop --volumes");
    assert(!existsSync(dir));
    assert.match(await run("backup list shop"), new RegExp(`${first} .* shop_db\n`));
    const text = await run("backup restore shop");
    assert.match(
      text,
      /shop_db on n2 is restored; it had been deleted\n[^]*shop is down\. Start it with: hypercore up\n/,
    );
    assert.equal(read(), "schema 1");
    assert.match(await run("backup shop"), /: shop_db on n1/);
  });

  await t.step(
    "a rollback starts the earlier image, and each restore while down names that image",
    async () => {
      await deploy("web:1");
      await deploy("web:2");
      await run("backup restore shop");
      await run("rollback shop");
      assert.equal(runningWeb(), "web:1");
      await deploy("web:2");
      await run("remove shop");
      await run("backup restore shop");
      assert.match(
        await run("backup restore shop"),
        /web had the image web:1\. It has had another image since/,
      );
    },
  );

  await t.step("a volume that has taken the name of a deleted one gets its backup", async () => {
    await deploy("web:1");
    await run("remove shop --volumes");
    await deploy("web:1");
    write("empty");
    const { volumes: [{ keptAs }], stoppedServices } = await json("backup restore shop");
    assert.deepEqual([read(), stoppedServices, runningWeb()], ["schema 1", [], "web:1"]);
    assert.equal(await Deno.readTextFile(`${n2.dataDir}/volumes/${keptAs}/data/text`), "empty");
  });

  await t.step(
    "--from gives another application the data, and leaves its images and the source",
    async () => {
      await Array.fromAsync(apps.deploy({ application: shop("web:2", "staging") }));
      await untilRecordsAgree(nodes);
      const text = `${n2.dataDir}/volumes/staging_db/data/text`;
      await Deno.mkdir(`${n2.dataDir}/volumes/staging_db/data`, { recursive: true });
      await Deno.writeTextFile(text, "test data");
      write("live");
      assert.match(
        await run("backup restore staging --from shop", 2),
        /db:\/data will have the data of shop/,
      );
      assert.match(
        await run("backup restore shop --from staging -y", 1),
        /"hypercore backup staging" makes one/,
      );
      assert.match(await run("backup restore staging --from nothing -y", 1), /nothing/);
      const { volumes, stoppedServices, advice } = await json("backup restore staging --from shop -y");
      assert.deepEqual([await Deno.readTextFile(text), read(), stoppedServices], ["schema 1", "live", []]);
      assert.equal(await Deno.readTextFile(text.replace("staging_db", volumes[0].keptAs)), "test data");
      assert.match(advice[0], /keeps the users and passwords of shop/);
      await run("remove staging --volumes");
    },
  );

  await t.step("a restore point without images needs a confirmation", async () => {
    // A node with version 0.4.0 drops the context when it rewrites a catalog.
    const store = n2.running.network.client(RepositoryService, n1.identity.nodeId);
    for (const { repository, backups } of (await store.listCatalogs({})).catalogs) {
      for (const backup of backups) {
        await store.changeCatalog({ repository, added: { ...backup, context: "" } });
      }
    }
    write("newer");
    await assert.rejects(apps.restore({ application }), /does not record its images/);
    await run("backup restore shop", 2);
    assert.equal(read(), "newer");
    await run("backup restore shop --yes");
    assert.equal(read(), "schema 1");
  });
});
