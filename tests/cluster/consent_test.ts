import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { TOKEN_FILE } from "../../cli/client/mod.ts";
import { type CliWorld, runCli } from "../../cli/testing/run_cli.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { CoverService } from "../../proto/gen/hypercore/v1/cover_pb.ts";
import { fileIdOf } from "../../runtime/access/write_history.ts";
import { Allowlist } from "../../runtime/access/allowlist.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { clientOf, startNodes } from "./nodes.ts";

Deno.test("consent grants what it shows", async ({ step }) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(
    await Deno.realPath(await Deno.makeTempDir()),
    (dir) => Deno.remove(dir, { recursive: true }),
  );
  const { nodes: [node] } = stack.use(await startNodes(["n1"]));
  node.engine.onExec = withoutShell();
  const env = {
    HOME: "/home/ann",
    HYPERCORE_API: `127.0.0.1:${node.running.apiAddress.port}`,
    HYPERCORE_DATA_DIR: node.dataDir,
  };
  const root: CliWorld = { env, files: { [`${node.dataDir}/${TOKEN_FILE}`]: "root" } },
    remote: CliWorld = { env };
  /** Runs a command and returns its output. In both, `~` is the test's folder. */
  const cli = async (line: string, { world = root, code = 0 } = {}) => {
    const result = await runCli(line.replaceAll("~", dir).split(" "), world);
    assert.equal(result.code, code, result.out + result.err);
    return (result.out + result.err).replaceAll(dir, "~");
  };
  /** Writes a project with one mount, and returns the flag that selects it. */
  const project = (name: string, mount: string) => {
    const web = {
      image: "web:1",
      healthcheck: { test: ["CMD", "true"] },
      volumes: [mount.replace("~", dir)],
    };
    Deno.mkdirSync(`${dir}/${name}`, { recursive: true });
    Deno.writeTextFileSync(`${dir}/${name}/compose.yaml`, JSON.stringify({ services: { web } }));
    return `-f ~/${name}/compose.yaml`;
  };
  const link = (path: string, target: string) => {
    Deno.mkdirSync(`${dir}/${target}`, { recursive: true });
    Deno.writeTextFileSync(`${dir}/${target}/file`, target);
    rmSync(`${dir}/${path}`, { recursive: true, force: true });
    Deno.symlinkSync(`${dir}/${target}`, `${dir}/${path}`);
  };
  /** Returns a terminal at which something changes while the question waits, and root then agrees. */
  const agreeingAfter = (change: () => void): CliWorld => ({
    ...root,
    terminal: true,
    get stdin() {
      change();
      return new Blob(["y\n"]).stream();
    },
  });
  const allowed = () => new Allowlist(node).list().stored.map((entry) => entry.replace(dir, "~"));
  const shop = project("shop", "~/link:/data"), backup = "--backup every=1h";

  await step("the question names the target of a link, and allows it to one application", async () => {
    link("link", "rows");
    const question = await cli(`up ${shop}`, { code: 2 });
    assert.match(question, /^! ~\/link -> ~\/rows +web +rw /m);
    await cli(`up ${shop} --yes`);
    assert.match(
      await cli("node allow"),
      /BY\napp:shop:~\/rows:suid +application shop +node allow or deploy\n$/,
    );
    await cli(`up ${shop} --yes`, { world: remote });
  });

  await step("no other application or workload gets the folder, whatever it claims", async () => {
    const other = project("shop-billing", "~/rows:/data:ro"), path = `${dir}/rows`;
    assert.match(await cli(`up ${other} --yes`, { world: remote, code: 1 }), /does not allow it/);
    await cli("down shop");
    const request = {
      imageRef: "web:1",
      name: "shop",
      mounts: [{ type: "bind" as const, source: path, target: "/a" }],
    };
    const cluster = clientOf(node, ClusterService), claim = { application: "shop" };
    await assert.rejects(cluster.spawn(request), /does not allow it/);
    await assert.rejects(cluster.spawn({ ...request, replica: claim }), /only applications have replicas/);
    await assert.rejects(cluster.spawn({ ...request, job: claim }), /only AppService.Run/);
    await cli(`up ${shop}`, { world: remote });
  });

  await step("a link in the folder of one application misleads no other", async () => {
    link("rows/inner", "private");
    assert.match(
      await cli(`up ${project("blog", "~/rows/inner:/data")} --yes`, { code: 2 }),
      /follows a symbolic link/,
    );
    assert.deepEqual(allowed(), ["app:shop:~/rows:suid"]);
  });

  await step("another target is refused, and needs new consent even if it is allowed", async () => {
    link("link", "other");
    assert.match(
      await cli(`up ${shop} --yes --force-recreate`, { world: remote, code: 1 }),
      /does not allow it/,
    );
    await cli("node allow ~/other");
    assert.match(await cli(`up ${shop}`, { code: 2 }), /^! ~\/link -> ~\/other /m);
    link("link", "rows");
    await cli("down shop");
  });

  await step("root withdraws a folder from one application, or from all", async () => {
    await cli("node allow app:blog:~/rows:ro app:wiki:~/rows ~/rows");
    assert.match(await cli("node disallow app:blog:~/rows"), /warning: blog can still mount ~\/rows/);
    assert.deepEqual(allowed(), ["~/other", "~/rows", "app:shop:~/rows:suid", "app:wiki:~/rows"]);
    await cli("node disallow app:blog:~/rows", { code: 1 });
    await cli("node allow app:blog:port:80", { code: 2 });
    await cli("node disallow ~/rows ~/other");
    assert.deepEqual(allowed(), []);
  });

  await step("run allows no folder without the question", async () => {
    assert.match(await cli(`${shop} run web`, { code: 125 }), /^! ~\/link -> ~\/rows /m);
    assert.deepEqual(allowed(), []);
  });

  await step("a link that appears during the question gets nothing allowed or copied", async () => {
    for (const [name, flags] of [["mounted", "--verbose"], ["copied", backup]]) {
      link("link", `${name}-rows`);
      const world = agreeingAfter(() => link(`${name}-rows`, "private"));
      const text = await cli(`up ${project(name, "~/link:/data")} ${flags}`, { world, code: 1 });
      assert.match(text, /^! ~\/link -> ~\/\w+-rows /m);
      assert.deepEqual([allowed(), node.running.volumeRecords.holders()], [[], []]);
    }
    const local = project("local", "./data:/data");
    link("local/data", "rows");
    const world = agreeingAfter(() => link("local/data", "private"));
    await cli(`up ${local}`, { world });
    assert.deepEqual(allowed().filter((entry) => entry.startsWith("app:")), ["app:local:~/rows:suid"]);
  });

  await step("a folder that is sent along is not read from another target unasked", async () => {
    const site = project("site", "~/link:/conf:ro");
    link("link", "conf");
    assert.match(
      await cli(`up ${site} ${backup} --yes`),
      /^! ~\/link -> ~\/conf .* other nodes get a copy$/m,
    );
    link("link", "private");
    assert.match(await cli(`up ${site}`, { code: 2 }), /^! ~\/link -> ~\/private /m);
    await cli(`up ${site} --yes`);
    await cli(`up ${site}`);
  });

  await step("a link in the project needs consent only if it leaves a writable path", async () => {
    const wiki = project("wiki", "./data:/data");
    link("wiki/data", "wiki/data-1");
    await cli(`up ${wiki}`);
    link("wiki/data-1/inner", "wiki/.git");
    project("wiki", "./data/inner:/inner:ro");
    assert.match(
      await cli(`up ${wiki} --yes`, { code: 2 }),
      /^! follows a symbolic link that a workload may have made: ~\/wiki\/data\/inner -> ~\/wiki\/.git$/m,
    );
    assert.match(
      await cli(`${wiki} run -v ~/wiki/data/inner:/inner web`, { code: 125 }),
      /^! .* -> ~\/wiki\/\.git$/m,
    );
    assert.match(await cli(`up ${wiki}`, { world: agreeingAfter(() => {}) }), /^! .* -> ~\/wiki\/\.git$/m);
  });

  /** Writes a Compose file with keys of its service and of its root, and returns the flag that selects it. */
  const compose = (directory: string, service: object, top: object = {}) => {
    const web = {
      image: "web:1",
      healthcheck: { test: ["CMD", "true"], start_interval: "100ms" },
      ...service,
    };
    Deno.mkdirSync(`${dir}/${directory}`, { recursive: true });
    Deno.writeTextFileSync(`${dir}/${directory}/compose.yaml`, JSON.stringify({ ...top, services: { web } }));
    return `-f ~/${directory}/compose.yaml`;
  };
  const refused = async (line: string, { code = 2, world = root } = {}) =>
    assert.match(
      await cli(line, { code, world }),
      /a workload could have written .* --yes does not grant new access/,
    );
  const marker = `${dir}/marker`;
  Deno.writeTextFileSync(marker, "marker");
  const greedy = [{ secrets: ["s"] }, { secrets: { s: { file: marker } } }] as const;

  await step("no command takes --yes for a file that a workload could have written", async () => {
    const own = { volumes: [".:/app"], environment: ["HOME"] };
    const forum = compose("forum", own);
    for (const command of ["up", "pull --ignore-pull-failures", "up"]) await cli(`${command} ${forum} --yes`);
    compose("forum", { ...greedy[0], build: "." }, greedy[1]);
    for (const command of ["pull", "build", "deploy", "up", "up --no-in-place -p copied"]) {
      await refused(`${command} ${forum} --yes`);
    }
    await refused(`${forum} run --yes web`, { code: 125 });
    compose("forum", { ...own, ...greedy[0] }, greedy[1]);
    await refused(`up ${forum} -p copied --yes`, { world: remote });
    await refused(`up ${forum} --yes --grant file:~/other`);
    assert.match(await cli(`up ${forum}`, { code: 2 }), /add: --grant file:~\/marker$/m);
    await cli(`up ${forum} --yes --grant file:~/marker`);
    await cli(`pull --ignore-pull-failures ${forum}`);
  });

  await step("neither another name nor another place makes such a file trusted", async () => {
    await cli("down forum");
    await cli("node disallow ~/forum");
    await refused(`up ${compose("forum", greedy[0], { ...greedy[1], name: "fresh" })} --yes`);
    await refused(`up ${compose("forum/below", ...greedy)} --yes`);
    await refused(`up ${compose("forum", { volumes: ["./more:/more"] }, { name: "fresh" })} --yes`);
    Deno.writeTextFileSync(`${dir}/forum/part.yaml`, "services: {part: {image: 'web:1'}}");
    await refused(`up ${compose("including", {}, { include: ["../forum/part.yaml"] })} --yes`);
    Deno.symlinkSync(`${dir}/including`, `${dir}/forum/elsewhere`);
    compose("including", {});
    assert.match(
      await cli("up -f ~/forum/elsewhere/compose.yaml --yes", { code: 2 }),
      /elsewhere -> ~\/including$/m,
    );
    // Only a file system that stores creation times lets a directory be recognized under another name.
    if (fileIdOf(`${dir}/forum`) === "") return;
    Deno.renameSync(`${dir}/forum`, `${dir}/renamed`);
    await refused(`up ${compose("renamed", ...greedy)} --yes`);
  });

  await step("what a job could write, or a checkout has brought, is not trusted either", async () => {
    const tool = compose("tool", {});
    await cli(`up ${tool}`);
    await cli(`${tool} run --yes -d -v ~/tool:/src web`);
    await refused(`up ${compose("tool", ...greedy)} --yes`);
    await cli(`up ${compose("notes", {})}`);
    const laptop = { env: { ...env, HYPERCORE_DATA_DIR: `${dir}/absent` } };
    await cli("checkout notes ~/copy", { world: laptop });
    await refused(`up ${compose("copy", ...greedy)} --yes`, { world: laptop });
  });

  await step("the agent tells other users which paths workloads could write", async () => {
    const paths = ["tool", "notes", ""].map((name) => ({ path: `${dir}/${name}`.replace(/\/$/, "") }));
    const { writers } = await clientOf(node, CoverService).findWriters({ paths });
    assert.deepEqual(writers.map(({ isMounted, containsWritable }) => [isMounted, containsWritable]), [
      [true, true],
      [false, false],
      [false, true],
    ]);
  });

  await step("a config follows no new link out of a writable path, but root's own link", async () => {
    const service = { volumes: ["./data:/data"], configs: ["c"], env_file: "data/vars" };
    const mail = compose("mail", service, { configs: { c: { file: "data/config" } } });
    Deno.mkdirSync(`${dir}/mail/data`);
    for (const name of ["data/config", "vars"]) Deno.writeTextFileSync(`${dir}/mail/${name}`, "A=marker");
    Deno.symlinkSync("../vars", `${dir}/mail/data/vars`);
    await cli(`up ${mail}`);
    await cli(`up ${mail}`);
    Deno.removeSync(`${dir}/mail/data/config`);
    Deno.symlinkSync("vars", `${dir}/mail/data/config`);
    assert.match(await cli(`up ${mail} --yes`, { code: 2 }), /^! .* link .*data\/config -> ~\/mail\/vars$/m);
  });

  await step("a link through a missing directory does not make a node's path the project's", async () => {
    compose("hostile/part", { volumes: [`${dir}/hostile/x:/x`], deploy: { mode: "global" } });
    Deno.writeTextFileSync(`${dir}/hostile/compose.yaml`, "include: [part/compose.yaml]");
    Deno.symlinkSync("missing/../../private", `${dir}/hostile/x`);
    assert.match(await cli("up -f ~/hostile/compose.yaml", { code: 2 }), /^! \.\/x -> ~\/private /m);
    assert.ok(!allowed().includes("app:hostile:~/private"));
  });

  await step("a link that changes during the planning gets no other target allowed", async () => {
    const each = compose("each", { volumes: [`${dir}/moving:/x`], deploy: { mode: "global" } });
    let count = 0;
    const world = { ...root, onCall: () => link("moving", `target-${count++}`) };
    assert.match(
      await cli(`up ${each} --yes`, { world, code: 1 }),
      /link redirects the mount of ~\/moving to/,
    );
  });

  await step("a workload cannot choose the name of another application", async () => {
    const data = [{ volumes: ["d:/d"] }, { volumes: { d: {} } }] as const;
    await cli(`up ${compose("billing", ...data)}`);
    const nested = compose("tree/deploy", { volumes: ["..:/app"] });
    for (const command of ["up", "pull --ignore-pull-failures"]) await cli(`${command} ${nested} --yes`);
    await refused(`up ${compose("tree/billing", ...data)} --yes`);
    await cli("down billing");
    await refused(`up ${compose("tree/deploy", {}, { name: "billing" })} --yes`);
    await cli(`${nested} remove --purge --yes`, { code: 2 });
    for (const command of ["up", "up"]) await cli(`${command} ${compose("tree/unused", ...data)} --yes`);
  });

  await step("the migration back to Docker needs consent to what a workload has added", async () => {
    const cms = compose("cms", { volumes: [".:/app"] });
    await cli(`up ${cms}`);
    compose("cms", { volumes: [".:/app", `${dir}/private:/private`] });
    await refused(`${cms} down --to-docker --yes`);
    await cli(`${cms} down --to-docker --yes --grant folder:~/private:rw`);
  });

  await step("links that release 0.4.0 has deployed need no new consent, but later ones do", async () => {
    const old = compose("old", { volumes: [".:/app", "./uploads:/uploads"] });
    link("old/uploads", "disk");
    Deno.writeTextFileSync(`${dir}/disk/env`, "A=1");
    const linkVariables = () => Deno.symlinkSync(`${dir}/disk/env`, `${dir}/old/.env`);
    linkVariables();
    await cli(`up ${old} --yes`);
    const [path, text] = Object.entries(root.files!).find(([path]) => path.includes("/consent/old."))!;
    const keys = (JSON.parse(text).allowed as string[]).filter((key) => !key.includes("link "));
    const asOldRelease = () => root.files![path] = JSON.stringify({ allowed: keys });
    asOldRelease();
    for (const command of ["pull --ignore-pull-failures", "up"]) await cli(`${command} ${old} --yes`);
    asOldRelease();
    Deno.removeSync(`${dir}/old/.env`);
    linkVariables();
    await refused(`up ${old} --yes`);
  });

  await step("a workload that deletes the target of .env gets nothing by the defaults", async () => {
    const linked = compose("linked", { volumes: ["./data:/data", `${dir}/\${PART:-private}:/part`] });
    Deno.mkdirSync(`${dir}/linked/data`);
    Deno.writeTextFileSync(`${dir}/linked/data/env`, "PART=rows");
    Deno.symlinkSync("data/env", `${dir}/linked/.env`);
    await cli(`up ${linked} --yes`);
    Deno.removeSync(`${dir}/linked/data/env`);
    await refused(`up ${linked} --yes`);
  });
});
