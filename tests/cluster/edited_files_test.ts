import assert from "node:assert/strict";
import { AppRevisions } from "../../agent/apps/store/revisions.ts";
import { MAX_CONTENT_BYTES } from "../../agent/apps/core/limits.ts";
import { TOKEN_FILE } from "../../cli/client/mod.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { clientOf, isolate, startNodes, untilRecordsAgree } from "./nodes.ts";

Deno.test("a service keeps the edits of its mounted files on other nodes", async ({ step }) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(
    await Deno.realPath(await Deno.makeTempDir()),
    (dir) => Deno.remove(dir, { recursive: true }),
  );
  const { nodes } = stack.use(await startNodes(["n1", "n2", "n3"], () => ({ isEnrolled: true })));
  const [home, ...others] = nodes;
  /** The copies that the latest container on another node has got, by target. */
  let copies: Record<string, string> = {};
  for (const { engine } of nodes) engine.onExec = withoutShell();
  for (const { engine } of others) {
    const create = engine.create.bind(engine);
    engine.create = (container, options) => {
      copies = Object.fromEntries(
        container.files!.map(({ target, data }) => [target, new TextDecoder().decode(data)]),
      );
      return create(container, options);
    };
  }
  const cli = async (line: string, expectedCode: number | null = 0) => {
    const env = {
      HYPERCORE_API: `127.0.0.1:${home.running.apiAddress.port}`,
      HYPERCORE_DATA_DIR: home.dataDir,
    };
    const files = { [`${home.dataDir}/${TOKEN_FILE}`]: "root" };
    const { code, out, err } = await runCli(line.split(" "), { env, files, cwd: `${dir}/shop` });
    assert.equal(code, expectedCode ?? code, out + err);
    return out + err;
  };
  const write = (path: string, text: string) => Deno.writeTextFileSync(`${dir}/shop/${path}`, text);
  const away = () => cli("move web --to n2 --min-uptime 0s");
  const back = () => cli("move web --to n1 --min-uptime 0s");
  Deno.mkdirSync(`${dir}/shop/keys`, { recursive: true });
  write("users", "ann mallory");
  write("keys/ann", "ann's key");
  write("keys/mallory", "mallory's key");
  const volumes = ["./users:/users:ro", "./keys:/keys:ro"];
  const web = { image: "web:1", restart: "always", healthcheck: { test: ["CMD", "true"] }, volumes };
  write("compose.yaml", JSON.stringify({ services: { web } }));
  await cli("up");

  await step("a move takes the edits of the last moment along, without a restart", async () => {
    write("users", "ann");
    Deno.removeSync(`${dir}/shop/keys/mallory`);
    await away();
    assert.equal(copies["/users"], "ann");
    assert.match(copies["/keys"], /ann's key/);
    assert.doesNotMatch(copies["/keys"], /mallory/);
    await back();
  });

  await step("up still replaces a service whose files were edited, once", async () => {
    assert.doesNotMatch(await cli("up"), /^= web +keep$/m);
    assert.match(await cli("up"), /^= web +keep$/m);
  });

  await step("a link that has replaced a path is not followed", async () => {
    write(".env", "PASSWORD=1");
    Deno.removeSync(`${dir}/shop/users`);
    Deno.symlinkSync(".env", `${dir}/shop/users`);
    await away();
    assert.equal(copies["/users"], "ann");
    Deno.removeSync(`${dir}/shop/users`);
    write("users", "ann");
    await back();
  });

  await step("a path that outgrows its copy keeps the service on the home node", async () => {
    write("users", "x".repeat(MAX_CONTENT_BYTES + 1));
    assert.match(await cli("move web --to n2 --min-uptime 0s", 1), /shop\/users/);
    write("users", "ann");
    await cli("up");
  });

  await step("check warns for as long as edits cannot be stored", async () => {
    const warning = /a failover would give web older files[^]*the\s+disk\s+has\s+failed/;
    const check = () => cli("check shop", null);
    const { addContents } = AppRevisions.prototype;
    try {
      AppRevisions.prototype.addContents = () => Promise.reject(new Error("the disk has failed"));
      write("users", "cyd");
      await until("it warns", async () => warning.test(await check()));
    } finally {
      AppRevisions.prototype.addContents = addContents;
    }
    await cli("restart web");
    await until("the warning is gone", async () => !warning.test(await check()));
  });

  await step("a failover has the edits that the home node has noticed by itself", async () => {
    const records = () =>
      JSON.stringify(others[0].running.cluster.core.list()[0].workload.sourceRequest!.files);
    await until("one replica is left", () => others[0].running.cluster.core.list().length === 1);
    const before = records();
    write("users", "bob");
    await until("the edit is stored", () => records() !== before);
    await untilRecordsAgree(nodes);
    copies = {};
    stack.defer(isolate(home, others));
    await until("the service has failed over", () => "/users" in copies);
    assert.equal(copies["/users"], "bob");
  });
});

Deno.test("an edit of a path that root's deploy does not copy is neither stored nor left behind", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(
    await Deno.realPath(await Deno.makeTempDir()),
    (dir) => Deno.remove(dir, { recursive: true }),
  );
  const rootToken = "the-token-in-the-data-dir";
  const { nodes: [node] } = stack.use(await startNodes(["n1"], () => ({ parts: { token: rootToken } })));
  node.engine.onExec = withoutShell();
  const cli = async (line: string) => {
    const env = {
      HYPERCORE_API: `127.0.0.1:${node.running.apiAddress.port}`,
      HYPERCORE_DATA_DIR: node.dataDir,
    };
    const files = { [`${node.dataDir}/${TOKEN_FILE}`]: rootToken };
    const { code, out, err } = await runCli(line.split(" "), { env, files, cwd: `${dir}/shop` });
    assert.equal(code, 0, out + err);
    return out;
  };
  Deno.mkdirSync(`${dir}/shop`);
  Deno.writeTextFileSync(`${dir}/shop/users`, "ann");
  for (const volume of ["./users:/users:ro", "./users:/users"]) {
    const web = { image: "web:1", healthcheck: { test: ["CMD", "true"] }, volumes: [volume] };
    Deno.writeTextFileSync(`${dir}/shop/compose.yaml`, JSON.stringify({ services: { web } }));
    await cli("up");
  }
  await cli(`rollback --yes --token ${(await cli("token create ci --role operate")).trim()}`);
  const copies = () =>
    node.running.cluster.core.list().flatMap(({ workload }) => workload.sourceRequest!.files);
  await until("the replica has its earlier copy", () => copies().length === 1);
  Deno.writeTextFileSync(`${dir}/shop/users`, "a secret");
  await until("the copy is dropped", () => copies().length === 0);

  const headers = { authorization: `Bearer ${(await cli("token create ops --role admin")).trim()}` };
  const sentMounts = [{
    type: "bind" as const,
    source: `${dir}/shop/users`,
    target: "/u",
    readOnly: true,
    home: "n1",
  }];
  const services = [{ name: "web", template: { imageRef: "web:1" }, sentMounts }];
  const events = clientOf(node, AppService).deploy({ application: { name: "other", services } }, { headers });
  await assert.rejects(
    Array.fromAsync(events),
    /root|data directory/,
    "a token names a path for the node to read",
  );
});

Deno.test("restart and start apply an edited file to all replicas", async ({ step }) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(
    await Deno.realPath(await Deno.makeTempDir()),
    (dir) => Deno.remove(dir, { recursive: true }),
  );
  const { nodes } = stack.use(
    await startNodes(["n1", "n2"], () => ({ isEnrolled: true })),
  );
  /** The copy that each restarted container has got, after the name of its node. */
  const given: string[] = [];
  /** The copy that each new container has got. */
  const created: string[] = [];
  for (const { name, engine } of nodes) {
    engine.onExec = withoutShell();
    const [create, restart] = [engine.create.bind(engine), engine.restart.bind(engine)];
    engine.create = (container, options) => {
      created.push(...container.files?.map(({ data }) => new TextDecoder().decode(data)) ?? []);
      return create(container, options);
    };
    engine.restart = (id, options) => {
      given.push(`${name} ${new TextDecoder().decode(options!.files![0].data)}`);
      return restart(id, options);
    };
  }
  const cli = async (line: string, { node = nodes[0], code: expected = 0 } = {}) => {
    const env = {
      HYPERCORE_API: `127.0.0.1:${node.running.apiAddress.port}`,
      HYPERCORE_DATA_DIR: node.dataDir,
    };
    const files = { [`${node.dataDir}/${TOKEN_FILE}`]: "root" };
    const { code, out, err } = await runCli(line.split(" "), { env, files, cwd: `${dir}/shop` });
    assert.equal(code, expected, out + err);
    return out + err;
  };
  const write = (text: string) => Deno.writeTextFileSync(`${dir}/shop/users`, text);
  Deno.mkdirSync(`${dir}/shop`);
  write("ann mallory");
  const single = { image: "web:1", healthcheck: { test: ["CMD", "true"] }, volumes: ["./users:/users:ro"] };
  const services = {
    single,
    pool: { ...single, restart: "on-failure", deploy: { replicas: 2 } },
    guard: { ...single, deploy: { mode: "global" } },
  };
  Deno.writeTextFileSync(`${dir}/shop/compose.yaml`, JSON.stringify({ services }));
  await cli("up");

  await step("of a service with several replicas, and of a global service", async () => {
    for (const service of ["pool", "guard"]) {
      write(`ann of ${service}`);
      await cli(`restart ${service}`);
      assert.deepEqual(given.splice(0).sort(), [`n1 ann of ${service}`, `n2 ann of ${service}`]);
    }
  });

  await step("away from the home node, whichever node gets the command", async () => {
    await cli("move single --to n2 --min-uptime 0s");
    write("bob");
    await cli("restart shop/single", { node: nodes[1] });
    write("cyd");
    await cli("restart shop/single.1");
    assert.deepEqual(given.splice(0), ["n2 bob", "n2 cyd"]);
  });

  await step("after a stop, of a service and of one replica", async () => {
    for (const target of ["pool", "shop/single.1"]) {
      await cli(`stop ${target}`);
      write(`dan of ${target}`);
      await cli(`start ${target}`);
    }
    assert.deepEqual(given.splice(0).sort(), ["n1 dan of pool", "n2 dan of pool", "n2 dan of shop/single.1"]);
  });

  await step("and to the new containers of replicas that have exited", async () => {
    const { core } = nodes[0].running.cluster;
    const pool = () =>
      core.replicas("shop").filter(({ workload }) =>
        workload.sourceRequest!.replica!.service === "pool" && workload.status === "running"
      );
    for (const verb of ["start", "restart"]) {
      for (const { nodeName, workload } of pool()) {
        nodes.find(({ name }) => name === nodeName)!.engine.exit(workload.id, 0);
      }
      await until("both have exited", () => pool().length === 0);
      write(`eve of ${verb}`);
      created.length = 0;
      await cli(`${verb} pool`);
      assert.deepEqual(created, [`eve of ${verb}`, `eve of ${verb}`]);
    }
  });

  await step("or fails before it stops anything, if the file has outgrown its copy", async () => {
    write("x".repeat(MAX_CONTENT_BYTES + 1));
    for (const service of Object.keys(services)) {
      assert.match(
        await cli(`restart ${service}`, { code: 1 }),
        /shop\/users has outgrown[^]*hypercore\s+up/,
      );
    }
    assert.deepEqual(given, []);
  });
});
