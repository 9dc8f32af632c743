import assert from "node:assert/strict";
import { dirname } from "node:path";
import type { VolumeOrigin } from "../../proto/gen/hypercore/v1/origin_pb.ts";
import { TOKEN_FILE } from "../../cli/client/mod.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { markName, markOf } from "../../runtime/volumes/seed_mark.ts";
import { clientOf, startNodes } from "./nodes.ts";

const TOKEN = "the-token-in-the-data-dir";

async function* stream<T>(messages: T[]): AsyncGenerator<T> {
  yield* messages;
}

function write(path: string, text: string): void {
  Deno.mkdirSync(dirname(path), { recursive: true });
  Deno.writeTextFileSync(path, text);
}

Deno.test("the agent guards filled volumes, and nothing is merged", async ({ step }) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(
    await Deno.realPath(await Deno.makeTempDir()),
    (dir) => Deno.remove(dir, { recursive: true }),
  );
  const { nodes: [node] } = stack.use(await startNodes(["n1"], () => ({ parts: { token: TOKEN } })));
  node.engine.onExec = withoutShell();
  const env = {
    HYPERCORE_API: `127.0.0.1:${node.running.apiAddress.port}`,
    HYPERCORE_DATA_DIR: node.dataDir,
  };
  const root = { env, files: { [`${node.dataDir}/${TOKEN_FILE}`]: TOKEN } };
  /** Runs a command in a project's folder, by default as on another machine, and returns all its output. */
  const cli = async (line: string, { code = 0, project = "shop", isInPlace = false } = {}) => {
    const world = isInPlace
      ? root
      : { env: { ...env, HYPERCORE_TOKEN: TOKEN, HYPERCORE_DATA_DIR: `${dir}/none` } };
    const result = await runCli(line.split(" "), { ...world, cwd: `${dir}/${project}` });
    assert.equal(result.code, code, result.out + result.err);
    return result.out + result.err;
  };
  const define = (project: string, ...volumes: string[]) => {
    const db = { image: "db:1", healthcheck: { test: ["CMD", "true"] }, volumes };
    write(`${dir}/${project}/compose.yaml`, JSON.stringify({ services: { db }, volumes: { a: {}, b: {} } }));
  };
  const sourcesOf = (application: string) =>
    node.running.cluster.core.replicas(application).filter(({ workload }) => workload.status === "running")
      .flatMap(({ workload }) => workload.sourceRequest!.mounts).map(({ source }) => source).join();
  const read = (volume: string, path: string) =>
    Deno.readTextFileSync(`${node.dataDir}/volumes/${volume}/data/${path}`);
  const refused = { code: 1 },
    headers = { authorization: `Bearer ${TOKEN}` },
    apps = clientOf(node, AppService);
  /** Acts as a client that has copied the first of these volumes, until `die` is called. */
  const beginCopy = async (
    application: string,
    { kind, volumes }: { kind: VolumeOrigin["kind"]; volumes: string[] },
  ) => {
    const life = new AbortController();
    const copies = volumes.map((volume) => ({
      volume,
      kind,
      path: `/origin/${volume}`,
    }));
    const call = apps.beginCopy({ application, sources: { copies } }, { headers, signal: life.signal })
      [Symbol.asyncIterator]();
    const { copyId } = (await call.next()).value, ended = call.next().catch(() => {});
    await clientOf(node, VolumeService).import(
      stream([
        { request: { case: "start" as const, value: { name: volumes[0] } } },
        { request: { case: "data" as const, value: new Uint8Array(10_240) } },
        { request: { case: "end" as const, value: true } },
      ]),
      { headers },
    );
    write(`${node.dataDir}/volumes/${volumes[0]}/data/1`, "outdated");
    return { sources: { copies, copyId }, die: () => (life.abort(), ended) };
  };
  const deployWith = (name: string, { sources, volume }: { sources: object; volume: string }) => {
    const template = {
      imageRef: "db:1",
      health: { test: ["CMD", "true"] },
      mounts: [{ type: "volume" as const, source: volume, target: "/a" }],
    };
    return Array.fromAsync(
      apps.deploy({ application: { name, sources, services: [{ name: "db", template }] } }, { headers }),
    );
  };

  await step("a writable folder fills its volume once, and a clone deletes nothing", async () => {
    write(`${dir}/shop/data/sub/1`, "row");
    define("shop", "./data:/data");
    await cli("up");
    Deno.chmodSync(`${dir}/shop/data/sub/1`, 0o600);
    await cli("up");
    write(`${dir}/clone/shop/data/.gitkeep`, "");
    define("clone/shop", "./data:/data");
    await cli("up", { project: "clone/shop" });
    write(`${dir}/shop/data/sub/1`, "new");
    assert.match(
      await cli("up --yes", refused),
      /\.\/data have changed.*--mount-data db:\/data=keep.*hypercore cp.*:ro/,
    );
    await cli("up --mount-data db:/data=keep");
    assert.equal(
      (await cli("up")).match(/\.\/data is not used: the volume shop\.data stays mounted/g)?.length,
      1,
    );
    assert.equal(read("shop.data", "sub/1"), "row");
  });

  await step("any other source is refused, also with --yes, in run and after down", async () => {
    Deno.renameSync(`${dir}/shop/data`, `${dir}/shop/rows`);
    for (const mount of ["a:/data", `${dir}/elsewhere:/data`, "./rows:/data:ro", "./rows:/data"]) {
      define("shop", mount);
      assert.match(
        await cli("up --yes", refused),
        /db:\/data has its data in the volume shop\.data \(from \.\/data\), and would get/,
      );
    }
    assert.match(await cli("run db true", { code: 125 }), /would get the volume shop\.rows/);
    await cli("down --volumes");
    assert.match(await cli("up", refused), /--mount-data db:\/data=keep .* --mount-data db:\/data=switch/);
    assert.match(await cli("up --mount-data db:/dat=keep", { code: 2 }), /there is no mount "db:\/dat"/);
    assert.deepEqual(node.running.volumeRecords.holders().map(({ name }) => name), ["shop.data"]);
  });

  await step("keep is remembered for a renamed folder", async () => {
    await cli("up --mount-data db:/data=keep");
    write(`${dir}/shop/rows/2`, "edit");
    await cli("up");
    assert.deepEqual([sourcesOf("shop"), read("shop.data", "sub/1")], ["shop.data", "row"]);
    assert.match(
      await cli("run -v other:/data db true", { code: 125 }),
      /would get the volume other instead/,
    );
  });

  await step("a switch counts only if its rollout succeeds, and a rollback needs a choice", async () => {
    define("shop", "a:/data");
    node.engine.images = new Set();
    await cli("up --mount-data db:/data=switch", refused);
    node.engine.images = new Set(["db:1"]);
    assert.match(await cli("up", refused), /has its data in the volume shop\.data/);
    await cli("up --mount-data db:/data=switch");
    assert.match(
      await cli("rollback shop 1", refused),
      /has its data in the volume shop_a, and would get the volume shop\.data/,
    );
    await cli("rollback shop 1 --mount-data db:/data=switch");
    assert.equal(sourcesOf("shop"), "shop.data");
  });

  await step("a removed mount stays guarded, and other mounts change freely", async () => {
    for (const mount of ["a:/other", "b:/other"]) {
      define("shop", mount);
      await cli("up");
    }
    define("shop", "b:/data");
    assert.match(await cli("up", refused), /has its data in the volume shop\.data/);
    define("shop", "./rows/sub:/sub");
    assert.match(
      await cli("up", refused),
      /db:\/sub has its data in the volume shop\.data\/sub/,
    );
  });

  await step("a read-only path is replaced whole, and not by an emptied one", async () => {
    const site = { project: "site" };
    const sent = () =>
      node.running.cluster.core.replicas("site").map(({ workload }) => workload.sourceRequest!)
        .sort((a, b) => parseInt(b.replica!.revision) - parseInt(a.replica!.revision))[0].files[0].record;
    define("site", "./media:/media:ro");
    await cli("up", site);
    write(`${dir}/site/media/1`, "photo");
    await cli("up", site);
    const photos = sent();
    Deno.removeSync(`${dir}/site/media`, { recursive: true });
    assert.match(await cli("up --yes", { ...site, ...refused }), /sent files in \.\/media/);
    write(`${dir}/site/media/.gitkeep`, "");
    assert.match(await cli("up --yes", { ...site, ...refused }), /--mount-data db:\/media=switch/);
    for (const line of ["up --mount-data db:/media=switch", "up"]) await cli(line, site);
    assert.notEqual(sent(), photos);
    await cli("rollback", site);
    assert.equal(sent(), photos);
    assert.match(await cli("up", { ...site, ...refused }), /sent files in \.\/media/);
    await cli("down", site);
  });

  await step(
    "a change of the kind of deploy needs a choice, and a change of real paths does not",
    async () => {
      const home = { project: "kind", isInPlace: true };
      const choice = "--mount-data db:/db=switch";
      define("kind", "./db:/db");
      write(`${dir}/kind/db/1`, "row");
      for (const line of ["up", "up --mount-data db:/db=keep"]) await cli(line, { project: "kind" });
      assert.match(await cli("up --yes", { ...home, ...refused }), /hypercore volume export kind\.db \| tar/);
      await cli(`up ${choice}`, home);
      await cli("rollback kind 1", { ...home, ...refused });
      define("kind", "./db2:/db");
      await cli("up", home);
      assert.equal(sourcesOf("kind"), `${dir}/kind/db2`);
      write(`${dir}/kind/db2/1`, "later");
      for (const line of ["up --no-in-place --yes", `up --no-in-place ${choice}`]) {
        assert.match(
          await cli(line, { ...home, ...refused }),
          /to take the data along, .*"hypercore down kind"/,
        );
      }
      for (const line of ["down kind", `up --no-in-place ${choice}`]) await cli(line, home);
      for (const line of ["up", "down"]) await cli(line, { project: "kind" });
      assert.equal(read("kind.db2", "1"), "later");
    },
  );

  await step("a single file is guarded only once a service has written it", async () => {
    const web = { project: "web" };
    /** Does what the start of a real container does, and then what its service writes. */
    const seed = (name: string, text: string) => {
      const data = `${node.dataDir}/volumes/web.${name}/data`;
      write(`${data}/${name}`, text);
      const file = { data: Deno.readFileSync(`${dir}/web/${name}`), uid: 0, gid: 0, mode: 0o644 };
      Deno.symlinkSync(markOf(file), `${data}/${markName(name)}`);
    };
    for (const name of ["conf", "rows"]) write(`${dir}/web/${name}`, "deployed");
    define("web", "./conf:/conf", "./rows:/rows");
    await cli("up", web);
    seed("conf", "deployed");
    seed("rows", "written");
    write(`${dir}/web/conf`, "edited");
    await cli("up", web);
    write(`${dir}/web/rows`, "edited");
    assert.match(
      await cli("up --yes", { ...web, ...refused }),
      /\.\/rows has changed, and a service has written/,
    );
    write(`${dir}/web/rows`, "written");
    define("web", "./conf:/conf", "./rows:/rows:ro");
    assert.match(await cli("up", { ...web, ...refused }), /db:\/rows has its data in/);
    define("web", ".:/app");
    assert.match(await cli("up", { ...web, ...refused }), /partly in the volume web\.rows/);
    define("web", "./conf:/conf:ro", "./rows:/rows");
    for (const line of ["up", "up", "rollback", "down"]) await cli(line, web);
  });

  await step("a mount cannot give way to the outdated folder around it", async () => {
    const mail = { project: "mail" };
    write(`${dir}/mail/var/box/1`, "letter");
    define("mail", "./var/box:/var/box");
    await cli("up", mail);
    define("mail", "./var:/var");
    assert.match(
      await cli("up", { ...mail, ...refused }),
      /also mount \.\/var\/box at \/var\/box as before and add --mount-data db:\/var\/box=keep/,
    );
    define("mail", "./var:/var", "./var/box:/var/box");
    assert.match(
      await cli("up", { ...mail, ...refused }),
      /would get the volume mail\.var\/box \(from \.\/var\)/,
    );
    await cli("up --mount-data db:/var/box=keep", mail);
    assert.equal(sourcesOf("mail"), "mail.var,mail.var.box");
    await cli("down", mail);
  });

  await step("keep gives a reader what a service of an inactive profile has written", async () => {
    const tls = { project: "tls" }, base = { image: "db:1", healthcheck: { test: ["CMD", "true"] } };
    const services = {
      web: { ...base, volumes: ["./certs/live:/live:ro"] },
      renew: { ...base, volumes: ["./certs:/certs"], profiles: ["tools"] },
    };
    write(`${dir}/tls/certs/live/1`, "expired");
    write(`${dir}/tls/compose.yaml`, JSON.stringify({ services }));
    for (const line of ["up", "up renew"]) await cli(line, tls);
    assert.match(
      await cli("up", { ...tls, ...refused }),
      /add --mount-data web:\/live=keep to keep using/,
    );
    for (const line of ["up --mount-data web:/live=keep", "up"]) await cli(line, tls);
    const mounts = node.running.cluster.core.replicas("tls").flatMap(({ workload }) =>
      workload.sourceRequest!.mounts
    );
    assert.partialDeepStrictEqual(mounts, [{ source: "tls.certs", subpath: "live", readOnly: true }]);
    await cli("down", tls);
  });

  await step("the guard ends with the volume", async () => {
    await cli("down");
    await cli("volume remove shop.data");
    define("shop", "b:/data");
    await cli("up --yes");
  });

  await step("the copy of a client that has died is never mounted, and is made again", async () => {
    const { sources, die } = await beginCopy("wiki", { kind: "project", volumes: ["wiki.pages"] });
    await die();
    define("wiki", "./pages:/pages");
    assert.match(
      await cli("up", { ...refused, project: "wiki" }),
      /to the volume wiki\.pages was interrupted/,
    );
    assert.match(await cli("spawn -v wiki.pages:/in db:1", refused), /has not finished/);
    write(`${dir}/wiki/pages/1`, "current");
    await cli("up", { project: "wiki" });
    await assert.rejects(
      deployWith("wiki", { sources, volume: "wiki.pages" }),
      /another deployment has begun/,
    );
    await apps.cancelCopy({ application: "wiki", sources }, { headers });
    assert.equal(read("wiki.pages", "1"), "current");
  });

  await step("half a move from Docker is refused until it is given up", async () => {
    await (await beginCopy("half", { kind: "docker", volumes: ["half_a", "half_b"] })).die();
    define("half", "a:/a", "b:/b");
    assert.match(
      await cli("up --yes", { ...refused, project: "half" }),
      /its migration from Docker was interrupted/,
    );
    await cli("up --no-from-docker", { project: "half" });
    assert.throws(() => read("half_a", "1"), Deno.errors.NotFound);
  });

  await step("a volume that has come from Docker is guarded", async () => {
    const { sources, die } = await beginCopy("moved", { kind: "docker", volumes: ["moved_a"] });
    await deployWith("moved", { sources, volume: "moved_a" }).finally(die);
    define("moved", "b:/a");
    assert.match(await cli("up", { ...refused, project: "moved" }), /in the volume moved_a \(from Docker\)/);
  });
});
