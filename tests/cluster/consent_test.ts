import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { TOKEN_FILE } from "../../cli/client/mod.ts";
import { type CliWorld, runCli } from "../../cli/testing/run_cli.ts";
import { ClusterService } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { Allowlist } from "../../runtime/allowlist.ts";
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
      mounts: [{ type: "bind", source: path, target: "/a" }],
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
      await cli(`up ${project("blog", "~/rows/inner:/data")} --yes`, { code: 1 }),
      /is a symbolic link/,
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
    await cli("node allow app:blog:privileged", { code: 2 });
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
    assert.match(await cli(`up ${local}`, { world, code: 1 }), /now leads to ~\/private instead of ~\/rows/);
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
      await cli(`up ${wiki} --yes`, { code: 1 }),
      /data-1\/inner is a symbolic link that a workload may/,
    );
    assert.match(
      await cli(`${wiki} run -v ~/wiki/data/inner:/inner web`, { code: 125 }),
      /^! .* -> \.\/\.git /m,
    );
    assert.match(await cli(`up ${wiki}`, { world: agreeingAfter(() => {}) }), /^! .* -> \.\/\.git /m);
  });
});
