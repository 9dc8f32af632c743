import assert from "node:assert/strict";
import { RootAccess } from "../../agent/node/root_access.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { Allowlist } from "../../runtime/access/allowlist.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { removeWithMounts } from "../support/containerd.ts";
import { until } from "../support/until.ts";
import { startMountingNodes } from "./mounting_nodes.ts";
import { write } from "../support/write_file.ts";
import { clientOf, startNodes, type TestNode } from "./nodes.ts";
import { UnsyncedWriter } from "./unsynced_writer.ts";

/** Mirrors in memory have no file system to mount. */
const MANAGE = "up --backup every=1h --yes";

/** A project in a new folder, and its owner on a node. */
function projectOn(node: TestNode, name: string) {
  const dir = Deno.realPathSync(Deno.makeTempDirSync());
  const cwd = `${dir}/${name}`;
  const env = {
    HYPERCORE_API: `127.0.0.1:${node.running.apiAddress.port}`,
    HYPERCORE_DATA_DIR: node.dataDir,
  };
  const root = new RootAccess(node.dataDir, name);
  return {
    dir,
    cwd,
    define(volumesOf: Record<string, string[]>, keys: object = {}) {
      const healthcheck = { test: ["CMD", "true"], start_interval: "100ms" };
      const services = Object.entries(volumesOf).map(([name, volumes]) => [
        name,
        { image: `${name}:1`, healthcheck, volumes, ports: name === "web" ? ["80"] : [], ...keys },
      ]);
      write(`${cwd}/compose.yaml`, JSON.stringify({ services: Object.fromEntries(services) }));
    },
    async cli(line: string, { code = 0, isRoot = true } = {}) {
      const files = isRoot ? { [`${node.dataDir}/token`]: "root" } : {};
      const result = await runCli(line.split(" "), { env, cwd, files });
      assert.equal(result.code, code, result.out + result.err);
      return result.out + result.err;
    },
    covered: async () => (await root.managedDirectories()).map(({ path }) => path),
    async dataOf(directory: string) {
      const { volume } = (await root.managedDirectories()).find(({ path }) => path === directory)!;
      return `${node.dataDir}/volumes/${volume}/data`;
    },
    mounts: () =>
      node.running.cluster.core.replicas(name).filter(({ workload }) => workload.status === "running")
        .flatMap(({ workload }) => workload.sourceRequest!.mounts)
        .map(({ target, type, subpath }) => `${target} ${type} ${subpath}`.trim()).sort(),
    async [Symbol.asyncDispose]() {
      for (const { path } of await root.managedDirectories()) await root.endManagedDirectory(path);
      await removeWithMounts(dir);
    },
  };
}

Deno.test("with copies or backups, root's project lies in volumes at its own paths", async ({ step }) => {
  await using cluster = await startMountingNodes(["n1", "n2", "n3"]);
  const [n1, n2] = cluster.nodes;
  await using site = projectOn(n1, "site");
  const { dir, cwd, cli } = site;
  const services = { db: ["./rows:/rows"], web: ["./web.conf:/conf:ro"] };
  const inVolume = ["/conf volume web.conf", "/rows volume rows"];
  const refused = { code: 1 };
  for (const path of ["site/web.conf", "site/rows/1", "state.db", "certs/key", ".git/HEAD"]) {
    write(`${dir}/${path}`, "first");
  }
  write(`${dir}/films/large`, "x".repeat(1 << 20));

  await step("what would keep the project from failing over is refused, and nothing changes", async () => {
    for (const [path, mode] of [["state.db", "rw"], ["films", "ro"]]) {
      site.define({ ...services, tv: ["./tv:/tv", `../${path}:/in:${mode}`] });
      assert.match(
        await cli("up --copies 2 --yes", refused),
        new RegExp(`tv needs \\S+${path} of this node, .*--include-folder.*--exclude-folder ${cwd}/tv$`, "m"),
      );
    }
    assert.match(await cli("up --copies 2 --dry-run --include-folder ../films"), /^! converts .*films/m);
    assert.match(await cli("up --copies 2 --dry-run --exclude-folder tv"), /^! converts \S+rows /m);
    assert.match(await cli("up --copies 2 --include-folder ../state.db", refused), /it is not a directory/);
    site.define({ db: [`${cluster.dir}/rows:/rows`] });
    assert.match(
      await cli("up --copies 2 --yes", { code: 1, isRoot: false }),
      /only root on its node can convert/,
    );
    assert.deepEqual(
      [await site.covered(), new Allowlist(n1).list().stored, n1.running.volumeRecords.holders()],
      [[], [], []],
    );
  });

  await step(
    "the plan names the services that cannot fail over until another node allows a device",
    async () => {
      site.define(services, { devices: ["/dev/full"] });
      assert.match(
        await cli("up --copies 2 --dry-run"),
        /db, web cannot fail over until .* db needs; .* node allow app:site:device:\/dev\/full$/m,
      );
      await new Allowlist(n2).add(["app:site:device:/dev/full"]);
      assert.doesNotMatch(await cli("up --copies 2 --dry-run"), /cannot fail over/);
    },
  );

  await step("a running project is covered whole, with all that it has written", async () => {
    site.define(services);
    await cli("up");
    using writer = await UnsyncedWriter.start(n1.engine, { image: "db:1", path: `${cwd}/rows/log` });
    const said = await cli(MANAGE);
    assert.match(said, /^! converts \S+site .*, and stops db, web/m);
    assert.match(said, new RegExp(`Git will not find its repository .* run it in ${dir}$`, "m"));
    assert.match(said, /itself cannot be renamed[^]*run "cd \."[^\n]*\n$/);
    assert.deepEqual([await site.covered(), site.mounts()], [[cwd], inVolume]);
    writer.assertKeptAt(`${await site.dataOf(cwd)}/rows/log`);
    write(`${cwd}/rows/1`, "newest");
    assert.equal(Deno.readTextFileSync(`${await site.dataOf(cwd)}/rows/1`), "newest");
  });

  await step("a service that only reads the volume starts before it stops", async () => {
    site.define(services, { environment: { VERSION: "2" } });
    const overlapping: string[] = [];
    for (const { id, image } of await n1.engine.list()) {
      cluster.onCreate.set(image, () => {
        const old = n1.running.cluster.core.replicas("site").find(({ workload }) => workload.id === id);
        if (old?.workload.status === "running") overlapping.push(image);
      });
    }
    await cli("up");
    assert.deepEqual(overlapping, ["web:1"]);
  });

  await step("cp --at restores a file to its path, and keeps the present one", async () => {
    const env = `${cwd}/.env`;
    write(env, "KEY=old");
    Deno.chmodSync(env, 0o640);
    Deno.chownSync(env, 1000, 1000);
    assert.match(await cli("backup site"), new RegExp(`: ${cwd} on `));
    assert.match(await cli("volume list"), new RegExp(`^${cwd} +n1 `, "m"));
    assert.match(await cli("backup list ."), / \.env$/m);
    for (const number of [1, 2]) {
      write(env, `KEY=${number}`);
      assert.match(await cli(`cp --at 0s ./.env ${cwd}`), new RegExp(`kept as ${env}.~${number}~\n`));
      assert.equal(Deno.readTextFileSync(`${env}.~${number}~`), `KEY=${number}`);
    }
    const { uid, mode } = Deno.statSync(env);
    assert.deepEqual([Deno.readTextFileSync(env), uid, mode! & 0o777], ["KEY=old", 1000, 0o640]);
    const rejections = {
      [`latest .env ${cwd}/web.conf`]: /web.conf" exists/,
      [`latest rows ${cwd}`]: /rows" exists/,
      [`latest none ${dir}`]: /Cannot read "\S+\/site\/none" from the backup/,
      [`yesterday .env ${dir}`]: /"\S+\/site": all its backups are newer/,
      [`latest ../state.db ${cwd}`]: /state.db is not in a managed directory/,
    };
    for (const [line, reason] of Object.entries(rejections)) {
      assert.match(await cli(`cp --at ${line}`, refused), reason);
    }
  });

  await step("a rollback and a removal lead back to no original", async () => {
    await cli("rollback site 1");
    await until("the old replicas have gone", () => site.mounts().join() === inVolume.join());
    assert.match(await cli("up --exclude-folder rows", { code: 2 }), /is inside the managed directory/);
    await cli("down --volumes");
    await cli(`cp --at latest .env ${dir}/while-down`);
    assert.match(await cli("volume remove ./rows", refused), /is inside the managed directory/);
    assert.doesNotMatch(await cli("up"), /copying/);
    assert.equal(Deno.readTextFileSync(`${cwd}/rows/1`), "newest");
  });

  await step("a folder outside is covered if it is written, and stays if it is only read", async () => {
    site.define({ ...services, mail: ["../spool:/spool", "../certs:/certs:ro"] });
    assert.match(await cli(MANAGE, { code: 2 }), /--yes does not grant new access/);
    await cli(`${MANAGE} --grant folder:${dir}/spool:rw --grant folder:${dir}/certs:ro`);
    assert.deepEqual(await site.covered(), [cwd, `${dir}/spool`]);
  });

  await step("down --volumes can be repeated while the backups of a deleted volume remain", async () => {
    await using cache = projectOn(n1, "cache");
    cache.define({ db: ["./rows:/rows", "/cache"] });
    for (const line of [MANAGE, "down --volumes", "down --volumes"]) await cache.cli(line);
    assert.match(await cache.cli("volume list"), /cache\.db\.\.cache .*only backups/);
  });

  await step("backup stores its restore point, and fails until a bind mount is excluded", async () => {
    await using blog = projectOn(n1, "blog");
    blog.define({ web: ["/rows", "./uploads:/uploads"] });
    write(`${blog.cwd}/photos/1`, "photo");
    Deno.symlinkSync("photos", `${blog.cwd}/uploads`);
    await blog.cli("up --yes");
    Deno.mkdirSync(`${n1.dataDir}/volumes/blog.web..rows/data`, { recursive: true });
    const [, path] = /is stored, but it lacks the files in (\S+)\.$/m.exec(
      await blog.cli("backup", refused),
    )!;
    await assert.rejects(clientOf(n1, AppService).backup({ application: "blog" }), /is stored, but it lacks/);
    assert.equal(JSON.parse(await blog.cli("backup list --json")).length, 2);
    await blog.cli(`up --yes --exclude-folder ${path}`);
    await blog.cli("backup");
    await blog.cli("down --volumes");
  });

  await step("the plan says that a folder without a mounted path gets no protection", async () => {
    await using feed = projectOn(n1, "feed");
    const line =
      /^= \S+ is not a managed directory: files that you save there are not mirrored or backed up$/m;
    feed.define({ db: ["/rows"] });
    for (const flag of ["--copies 2", "--backup every=1h"]) {
      assert.match(await feed.cli(`up --dry-run ${flag}`), line);
      assert.doesNotMatch(await cli(`up --dry-run ${flag}`), line);
    }
    assert.doesNotMatch(await feed.cli("up --dry-run"), line);
    feed.define({ db: ["/rows", `${feed.dir}:/around:ro`] }, { "x-hypercore": { backup: { every: "1h" } } });
    assert.match(await feed.cli("up --dry-run"), line);
  });

  await step("another project mounts a covered path, and has its own subfolders covered", async () => {
    await using other = projectOn(n1, "other");
    other.define({ report: [`${cwd}/rows:/in:ro`, "./jobs:/jobs"] });
    const output = await other.cli(MANAGE);
    assert.match(output, /^! report mounts the live files that site has/m);
    assert.match(output, /ties it to its node.*make it a service of site/);
    assert.deepEqual(
      [await other.covered(), other.mounts()],
      [[`${other.cwd}/jobs`], ["/in bind", "/jobs volume"]],
    );
  });

  for (const [name, wasRunning] of [["fresh", false], ["running", true]] as const) {
    await step(`a failed rollout of a ${name} project leaves no stale original`, async () => {
      await using shop = projectOn(n1, name);
      for (const { engine } of cluster.nodes) engine.images = new Set(["db:1"]);
      shop.define({ db: services.db });
      if (wasRunning) await shop.cli("up");
      shop.define({ db: services.db }, { image: "broken:1" });
      assert.match(await shop.cli(MANAGE, refused), /is now a managed directory[^]*run "cd \."/);
      write(`${shop.cwd}/rows/1`, "mended");
      shop.define({ db: services.db });
      if (!wasRunning) await shop.cli("up");
      await until("it runs on the volume", () => shop.mounts().join() === "/rows volume rows");
      assert.equal(Deno.readTextFileSync(`${await shop.dataOf(shop.cwd)}/rows/1`), "mended");
    });
  }

  await step("a file is fetched by its path while the home node is down", async () => {
    await n1[Symbol.asyncDispose]();
    await until("n2 knows it", () => n2.running.cluster.core.unreachable([n1.identity.nodeId]).length > 0);
    const api = `127.0.0.1:${n2.running.apiAddress.port}`;
    const { code, err } = await runCli(["cp", "--api", api, "--at", "latest", `${cwd}/.env`, dir]);
    assert.equal(code, 0, err);
    assert.equal(Deno.readTextFileSync(`${dir}/.env`), "KEY=old");
  });
});

Deno.test("each deployment fails while a covered folder has no backup", async () => {
  await using cluster = await startNodes(["n1"]);
  const [node] = cluster.nodes;
  await using site = projectOn(node, "site");
  node.engine.onExec = withoutShell();
  site.define({ db: ["./rows:/rows"] });
  for (const line of [MANAGE, "up"]) {
    assert.match(await site.cli(line, { code: 1 }), /"site" is deployed, but its data has no backup yet/);
  }
});

Deno.test("a folder for which the disk has no room is refused, and nothing changes", async () => {
  await using cluster = await startNodes(["n1"], () => ({ config: { diskReserve: 1 } }));
  const [node] = cluster.nodes;
  await using site = projectOn(node, "site");
  site.define({ db: ["./rows:/rows", "/usr/bin:/bin:ro"] });
  assert.match(
    await site.cli(MANAGE, { code: 1 }),
    /^hypercore: .* MiB are free; free some space, or leave out \S+site .*--exclude-folder$/m,
  );
  assert.deepEqual(
    [await site.covered(), new Allowlist(node).list().stored, node.running.volumeRecords.holders()],
    [[], [], []],
  );
});
