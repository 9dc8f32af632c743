import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { dirname } from "node:path";
import { type CliWorld, runCli } from "../../cli/testing/run_cli.ts";
import { TOKEN_FILE } from "../../cli/client/mod.ts";
import { LossService } from "../../proto/gen/hypercore/v1/loss_pb.ts";
import { NodeFolderService } from "../../proto/gen/hypercore/v1/node_folder_pb.ts";
import { Allowlist } from "../../runtime/allowlist.ts";
import { mirrorsInSync } from "../../agent/storage/volumes/core/mirroring.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { MirroredShop } from "./mirrored_shop.ts";
import { pathInPart } from "../../agent/spec/volume_parts.ts";
import { AppStore } from "../../agent/scheduling/apps/app_store.ts";
import { clientOf, isolate, startNodes, type TestNode, untilRecordsAgree } from "./nodes.ts";
import { UnsyncedWriter } from "./unsynced_writer.ts";

function write(path: string, text: string): void {
  Deno.mkdirSync(dirname(path), { recursive: true });
  Deno.writeTextFileSync(path, text);
}

Deno.test("with copies, the folders of a node become volumes for good", async ({ step }) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const shop = stack.use(new MirroredShop());
  await shop.start();
  const [n1, n2, n3] = shop.nodes, srv = `${await Deno.realPath(dir)}/srv`, file = `${dir}/site/compose.yaml`;
  const define = (volumesOf: Record<string, string[]>, image = "web:1") => {
    const healthcheck = { test: ["CMD", "true"], start_interval: "1s" };
    const services = Object.entries(volumesOf).map((
      [name, volumes],
    ) => [name, { image, healthcheck, volumes }]);
    write(file, JSON.stringify({ services: Object.fromEntries(services) }));
  };
  const cli = async (node: TestNode, args: string[], { isRoot = false } = {}) => {
    const env = {
      HYPERCORE_API: `127.0.0.1:${node.running.apiAddress.port}`,
      HYPERCORE_DATA_DIR: node.dataDir,
    };
    const result = await runCli(args, { env, files: isRoot ? { [`${node.dataDir}/token`]: "root" } : {} });
    await untilRecordsAgree(shop.nodes);
    return result;
  };
  const up = async (node: TestNode, flags: string[], { isRoot = false, code = 0 } = {}) => {
    const result = await cli(node, ["up", "-f", file, "--no-in-place", ...flags], { isRoot });
    assert.equal(result.code, code, result.out + result.err);
    return result;
  };
  const allowed = ({ dataDir }: TestNode) => new Allowlist({ dataDir }).list().stored;
  const volumes = () =>
    n1.running.volumeRecords.registers().filter(({ name, holder }) => holder && name.startsWith("site."));
  const partOf = (name: string) =>
    new AppStore(n1.running.records).convertedPaths().find(({ path }) => path === `${srv}/${name}`)!;
  const volumeOf = (part: string) => volumes().find(({ name }) => name === partOf(part).volume)!;
  const dataOf = (part: string) => {
    const { holderName, name } = volumeOf(part);
    return `${shop.nodes.find((node) => node.name === holderName)!.dataDir}/volumes/${name}/data/${
      partOf(part).subpath
    }`;
  };
  const mountsOf = (service: string, application = "site") =>
    n1.running.cluster.core.replicas(application).map(({ workload }) => workload)
      .filter(({ status, sourceRequest }) =>
        status === "running" && sourceRequest!.replica!.service === service
      )
      .flatMap(({ sourceRequest }) => sourceRequest!.mounts)
      .map((mount) => `${mount.target} ${mount.type} ${pathInPart(mount)}`.trim());
  const site = {
    web: [`${srv}/uploads:/up`, `${srv}/state.db:/state.db`],
    thumbs: [`${srv}/uploads/images:/in:ro`],
  };
  write(`${srv}/uploads/images/a`, "first");
  write(`${srv}/uploads/films/large`, "film");
  write(`${srv}/state.db`, "state");
  define(site);

  await step("only root on the node gets a plan for a folder that is not allowed", async () => {
    const flags = ["--copies", "2", "--yes", "--dry-run", "--json"];
    assert.match(
      (await up(n2, flags, { code: 1 })).err,
      /n2 cannot read .*uploads: .*sudo hypercore node allow/,
    );
    const { data } = JSON.parse((await up(n2, flags, { isRoot: true })).out);
    assert.deepEqual(data.map(({ path, mirrored }: Record<string, unknown>) => [path, mirrored]), [
      [`${srv}/uploads`, true],
      [`${srv}/state.db`, true],
    ]);
    assert.ok(data[0].sizeBytes > 0);
    const client = clientOf(n1, NodeFolderService), path = `${srv}/uploads`;
    const { nodes } = await client.survey({
      sources: [{ path }, { path: `${srv}/absent` }],
      measuringNode: "n2",
    });
    assert.deepEqual(nodes[0].sources.map(({ kind, sizeBytes }) => [kind, sizeBytes]), [["refused", 0], [
      "refused",
      0,
    ]]);
    await assert.rejects(
      client.fill({ parts: [{ path }], node: "n2", volume: "site.stolen" }),
      /does not allow it/,
    );
    for (const subpaths of [["../a"], ["a", "a/b"], ["", "a"]]) {
      const parts = subpaths.map((subpath) => ({ path, subpath }));
      await assert.rejects(client.fill({ parts, node: "n2", volume: "site.odd" }), /none within another/);
    }
    assert.deepEqual([allowed(n2), volumes()], [[], []]);
  });

  await step("a dry run fails for a missing path that would not be created", async () => {
    define({ web: [`${srv}/db.sock:/db.sock`] });
    const { err } = await up(n2, ["--yes", "--dry-run"], { isRoot: true, code: 1 });
    assert.match(err, /"web" mounts .*db\.sock, which does not exist on n2/);
    define(site);
  });

  await step("without copies, root allows the folders within the question", async () => {
    assert.match((await up(n2, [], { isRoot: true, code: 2 })).err, /^! allows .* node allow .*state\.db/m);
    assert.deepEqual(allowed(n2), []);
    await up(n2, ["--yes"], { isRoot: true });
    assert.deepEqual(
      allowed(n2),
      ["state.db", "uploads", "uploads/images:ro"].map((each) => `app:site:${srv}/${each}`),
    );
    await up(n3, ["--yes"], { isRoot: true });
    assert.deepEqual(allowed(n3), []);
  });

  await step("after a failed rollout the services use their folders again", async () => {
    for (const { engine } of shop.nodes) {
      engine.images = new Set(["web:1", "db:1"]);
    }
    define(site, "broken:1");
    const { err } = await up(n1, ["--copies", "2", "--yes"], { code: 1 });
    await until("the folder is in use", () => mountsOf("web").join() === "/up bind,/state.db bind");
    const left = err.match(/(?<=the failed replicas wrote; to delete it: hypercore ).*/g) ?? [];
    assert.deepEqual([...left], ["volume remove site.web--files"], err);
    for (const command of left) {
      await until(`${command} succeeds`, async () => (await cli(n1, command.split(" "))).code === 0);
    }
    write(`${srv}/uploads/images/a`, "later");
    define(site);
  });

  await step(
    "a running application is converted through another node, except for a part",
    async () => {
      using writer = await UnsyncedWriter.start(n2.engine, { image: "web:1", path: `${srv}/uploads/log` });
      const { out, err } = await up(n1, [
        "--copies",
        "2",
        "--yes",
        "--exclude-folder",
        `${srv}/uploads/films`,
      ]);
      assert.match(out, /^! copies .*uploads of n2 \(web, thumbs; .*B\) .*\n.* no longer written/m);
      assert.match(
        err,
        /copying .*uploads (.*\n)*.*web\.1: stopped on n2\n(.*\n)*copying the last changes in .*uploads /,
      );
      assert.deepEqual(mountsOf("web"), ["/up volume", "/up/films bind", "/state.db volume state.db"]);
      assert.deepEqual(mountsOf("thumbs"), ["/in volume images"]);
      assert.deepEqual(volumes().map(({ name }) => name), ["site.web--files"]);
      const uploads = dataOf("uploads");
      writer.assertKeptAt(`${uploads}/log`);
      assert.equal(Deno.readTextFileSync(`${uploads}/images/a`), "later");
      assert.equal(Deno.readTextFileSync(`${dataOf("state.db")}/state.db`), "state");
      assert.deepEqual([existsSync(`${uploads}/films`), existsSync(`${uploads}/films/large`)], [true, false]);
      assert.notDeepEqual(mirrorsInSync(volumeOf("uploads")), []);
      // A copy that changes its node is removed only after the new one is in sync.
      await until("one mirror is left", () => mirrorsInSync(volumeOf("uploads")).length === 1);
    },
  );

  await step("later deployments, a rollback and a removal lead back to no folder", async () => {
    write(`${dataOf("uploads")}/images/a`, "newest");
    assert.match(
      (await up(n3, ["--yes"])).out,
      /^= web +keep\n= thumbs +keep/m,
    );
    Deno.symlinkSync(`${srv}/uploads`, `${srv}/link`);
    const other = await cli(n3, ["spawn", "-v", `${srv}/link/images:/in`, "web:1"]);
    assert.match(other.err, /its current data is in the volume .* of the application "site"/);
    await cli(n3, ["rollback", "site", "1"]);
    assert.deepEqual(mountsOf("thumbs"), ["/in volume images"]);
    const refused = await up(n3, ["--yes", "--exclude-folder", `${srv}/uploads`], { code: 2 });
    assert.match(refused.err, /is in the volume .* which has newer data/);
    await cli(n3, ["down", "--volumes", "site"]);
    assert.doesNotMatch((await up(n2, ["--yes"], { isRoot: true })).err, /copying/);
    assert.equal(Deno.readTextFileSync(`${dataOf("uploads")}/images/a`), "newest");
  });

  await step(
    "a folder that is added later is protected, and allowed only for its copy",
    async () => {
      write(`${srv}/rows/1`, "row");
      define({ ...site, db: [`${srv}/rows:/rows`, `${srv}/new:/new`] });
      await up(n3, ["--yes"], { isRoot: true });
      assert.deepEqual([mountsOf("db"), allowed(n3)], [["/rows volume", "/new volume"], []]);
      assert.deepEqual([Deno.readTextFileSync(`${dataOf("rows")}/1`), existsSync(`${srv}/new`)], [
        "row",
        false,
      ]);
    },
  );

  await step("a failed rollout keeps the volume on which a service has served", async () => {
    const services = {
      queue: { image: "db:1", healthcheck: { test: ["CMD", "true"] }, volumes: [`${srv}/jobs:/jobs`] },
    };
    const jobs = `${dir}/jobs/compose.yaml`;
    const deploy = (services: object, ...flags: string[]) => {
      write(jobs, JSON.stringify({ services }));
      return cli(n2, ["up", "-f", jobs, "--yes", "--no-in-place", ...flags], { isRoot: true });
    };
    write(`${srv}/jobs/1`, "job");
    assert.equal((await deploy(services)).code, 0);
    const worker = { image: "broken:1", depends_on: { queue: { condition: "service_healthy" } } };
    const { code, err } = await deploy({ ...services, worker }, "--copies", "2");
    assert.match(err, /queue\.1: healthy(.*\n)*warning: jobs keeps .*jobs in the volume/);
    assert.deepEqual([code, mountsOf("queue", "jobs")], [1, ["/jobs volume"]]);
  });

  await step("small configuration is sent along, and check names what stays on one node", async () => {
    write(`${srv}/conf/sub/site.conf`, "first");
    write(`${srv}/media/film`, "x".repeat(1 << 20));
    const [db, proxy] = [[`${srv}/rows:/rows`, `${srv}/conf:/conf:ro`], [`${srv}/media:/media:ro`]];
    define({ ...site, db, proxy });
    const { out } = await up(n3, ["--yes"], { isRoot: true });
    assert.match(out, /^! sends .*conf of n3 \(db\) to all nodes/m);
    assert.deepEqual([mountsOf("db"), allowed(n3)], [["/rows volume"], [`app:site:${srv}/media:ro`]]);
    write(`${srv}/conf/sub/site.conf`, "second");
    assert.match((await up(n1, ["--yes"], { isRoot: true })).out, /^= keeps .*conf of n3(.*\n)*= db +keep/m);
    assert.match(
      (await up(n3, ["--yes", "--dry-run"], { isRoot: true })).out,
      /^~ db +update +file \/conf changed/m,
    );
    define({ proxy });
    await up(n3, ["--yes"]);
    const finding = async () =>
      (await clientOf(n3, LossService).check({ application: "site" })).findings[0].text;
    await until(
      "only the proxy is at risk",
      async () => /if n3 dies, proxy stays down: .* does not allow .*media/.test(await finding()),
    );
  });
});

Deno.test("a path that a lost node has sent passes to root on another one", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const shop = stack.use(new MirroredShop()), { holder, mirror, voter } = await shop.start();
  const asRoot = async ({ running, dataDir }: TestNode, ...args: string[]) => {
    const env = { HYPERCORE_API: `127.0.0.1:${running.apiAddress.port}`, HYPERCORE_DATA_DIR: dataDir };
    const { code, out, err } = await runCli(args, { env, files: { [`${dataDir}/${TOKEN_FILE}`]: "root" } });
    assert.equal(code, 0, err);
    return out;
  };
  const conf = `${await Deno.realPath(dir)}/web.conf`, file = `${dir}/site/compose.yaml`;
  const up = (node: TestNode) => asRoot(node, "up", "-f", file, "--copies", "2", "--yes");
  write(file, `services: {web: {image: "web:1", scale: 0, volumes: ["${conf}:/conf:ro"]}}`);
  write(conf, "first");
  await up(voter);
  await untilRecordsAgree(shop.nodes);
  stack.defer(isolate(voter, [holder, mirror]));
  await until(
    "it is declared lost",
    () => asRoot(holder, "node", "lost", voter.name, "--yes").catch(() => undefined),
  );
  await asRoot(holder, "checkout", "site", `${dir}/again`);
  assert.equal(Deno.readTextFileSync(`${dir}/again/.outside${conf}`), "first");
  assert.match(await up(holder), new RegExp(`^! sends .*conf of ${holder.name}`, "m"));
  assert.match(await up(mirror), new RegExp(`^= keeps .*conf of ${holder.name}`, "m"));
});

Deno.test("a token with a scope keeps deploying what root has taken from the node", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const token = "the-token-in-the-data-dir", srv = `${await Deno.realPath(dir)}/srv`;
  const { nodes: [node] } = stack.use(await startNodes(["n1"], () => ({ parts: { token } })));
  node.engine.onExec = withoutShell();
  const env = {
    HYPERCORE_API: `127.0.0.1:${node.running.apiAddress.port}`,
    HYPERCORE_DATA_DIR: node.dataDir,
  };
  const root = { env, files: { [`${node.dataDir}/${TOKEN_FILE}`]: token } };
  const volumes = [`${srv}/rows:/rows`, `${srv}/site.conf:/site.conf:ro`];
  const up = (flags: string[], world: CliWorld) => {
    const web = { image: "web:1", healthcheck: { test: ["CMD", "true"] }, volumes };
    write(`${dir}/site/compose.yaml`, JSON.stringify({ services: { web } }));
    return runCli(["up", "-f", `${dir}/site/compose.yaml`, ...flags], world);
  };
  write(`${srv}/site.conf`, "settings");
  const first = await up(["--backup", "every=1h", "--no-in-place", "--yes"], root);
  assert.equal(first.code, 0, first.err);
  const created = await runCli([
    "token",
    "create",
    "ci",
    "--role",
    "operate",
    "--scope",
    "site",
    "--image",
    "web",
  ], root);
  const ci = { env: { ...env, HYPERCORE_TOKEN: created.out.trim() } };
  const again = await up([], ci);
  assert.match(again.out, /^= web +keep/m, again.err);
  volumes.push(`${srv}/other:/other`);
  assert.match((await up(["--yes"], ci)).err, /this token cannot copy .*other from a node/);
});

Deno.test("each deployment fails while a copied folder has no backup", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const { nodes: [node] } = stack.use(await startNodes(["n1"]));
  node.engine.onExec = withoutShell();
  const rows = `${await Deno.realPath(dir)}/rows`, file = `${dir}/site/compose.yaml`;
  const db = { image: "db:1", healthcheck: { test: ["CMD", "true"] }, volumes: [`${rows}:/rows`] };
  write(`${rows}/1`, "row");
  write(file, JSON.stringify({ services: { db } }));
  for (const flags of [["--backup", "every=1h", "--no-in-place", "--yes"], []]) {
    const { code, err } = await runCli(["up", "-f", file, ...flags], {
      env: { HYPERCORE_API: `127.0.0.1:${node.running.apiAddress.port}`, HYPERCORE_DATA_DIR: node.dataDir },
      files: { [`${node.dataDir}/${TOKEN_FILE}`]: "root" },
    });
    assert.match(err, /"site" is deployed, but its data has no backup yet.* no other node can be reached/);
    assert.equal(code, 1);
  }
});

Deno.test("a folder for which the disk has no room is refused, and nothing changes", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const { nodes: [node] } = stack.use(await startNodes(["n1"], () => ({ config: { diskReserve: 1 } })));
  const rows = `${await Deno.realPath(dir)}/rows`, file = `${dir}/site/compose.yaml`;
  write(`${rows}/1`, "row");
  write(
    file,
    JSON.stringify({ services: { db: { image: "db:1", volumes: [`${rows}:/rows`, "/usr/bin:/bin:ro"] } } }),
  );
  const { code, err } = await runCli(["up", "-f", file, "--backup", "every=1h", "--no-in-place", "--yes"], {
    env: { HYPERCORE_API: `127.0.0.1:${node.running.apiAddress.port}`, HYPERCORE_DATA_DIR: node.dataDir },
    files: { [`${node.dataDir}/${TOKEN_FILE}`]: "root" },
  });
  assert.match(
    err,
    /^hypercore: .* MiB are free; free some space, or leave out a folder: --exclude-folder .*rows$/m,
  );
  assert.deepEqual([code, new Allowlist(node).list().stored, node.running.volumeRecords.holders()], [
    1,
    [],
    [],
  ]);
});
