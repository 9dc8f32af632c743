import assert from "node:assert/strict";
import { TOKEN_FILE } from "../../cli/client/mod.ts";
import { formerName, normalizedName } from "../../cli/compose/project_name.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { clientOf, startNodes } from "./nodes.ts";

const ROOT = "the-token-in-the-data-dir";
const DB = {
  image: "db:1",
  environment: ["OF=${COMPOSE_PROJECT_NAME}"],
  volumes: ["data:/data"],
  healthcheck: { test: ["CMD", "true"], start_interval: "1s" },
};

Deno.test("an application knows its project", async ({ step }) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(
    await Deno.realPath(await Deno.makeTempDir()),
    (dir) => Deno.remove(dir, { recursive: true }),
  );
  const { nodes } = stack.use(await startNodes(["n1", "n2"], () => ({ parts: { token: ROOT } })));
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const apiOf = (at: number) => `127.0.0.1:${nodes[at].running.apiAddress.port}`;
  /** Runs a command in a directory, which gets a Compose file. Returns the exit code and the output. */
  const cli = async (
    folder: string,
    line: string,
    { at = 0, token = "", answer = "", compose = {} } = {},
  ) => {
    const cwd = `${dir}/${folder}`;
    await Deno.mkdir(cwd, { recursive: true });
    await Deno.writeTextFile(
      `${cwd}/compose.yaml`,
      JSON.stringify({ services: { db: DB }, volumes: { data: {} }, ...compose }),
    );
    const { dataDir } = nodes[at];
    const { code, out, err } = await runCli(line.split(" "), {
      env: { HYPERCORE_API: apiOf(at), HYPERCORE_DATA_DIR: dataDir, ...token && { HYPERCORE_TOKEN: token } },
      files: { [`${dataDir}/${TOKEN_FILE}`]: ROOT },
      cwd,
      ...answer && { terminal: true, stdin: new Blob([`${answer}\n`]).stream() },
    });
    return `${code}: ${out}${err}`;
  };
  const ok = async (...command: Parameters<typeof cli>) => assert.match(await cli(...command), /^0: /);
  const call = async (method: string, request: object) => {
    const headers = { "content-type": "application/json", authorization: `Bearer ${ROOT}` };
    const response = await fetch(`http://${apiOf(0)}/hypercore.v1.${method}`, {
      method: "POST",
      headers,
      body: JSON.stringify(request),
    });
    return await response.json();
  };
  const requestOf = (name: string) =>
    nodes[0].running.cluster.core.replicas(name).find(({ workload }) => workload.status === "running")!
      .workload.sourceRequest!;
  const variableOf = async (name: string) => {
    const { workload } = nodes[0].running.cluster.core.replicas(name).find(({ workload }) =>
      workload.status === "running"
    )!;
    return /"OF=([^"]*)"/.exec(JSON.stringify(await nodes[0].engine.spec(workload.id)))?.[1];
  };
  /** Deploys without an identity, as release 0.6.0 does. */
  const deployOld = async (name: string, folder: string) => {
    const mounts = [{ type: "volume" as const, source: `${name}_data`, target: "/data" }];
    const health = { test: ["CMD", "true"], startPeriodMs: 60_000, startIntervalMs: 1000 };
    const application = {
      name,
      services: [{ name: "db", template: { imageRef: "db:1", mounts, health } }],
      project: { folder },
    };
    await Array.fromAsync(
      clientOf(nodes[0], AppService).deploy(
        { application },
        { headers: { authorization: `Bearer ${ROOT}` } },
      ),
    );
  };
  await ok("shop", "node cordon n2");
  const ci = { token: (await call("TokenService/Create", { name: "ci", role: "operate" })).token };

  await step("a project with another name is asked, also after down, and --yes does not answer", async () => {
    await ok("my_shop", "up");
    assert.match(
      await cli("my-shop", "up --yes"),
      /^2: .*belongs to the project "my_shop".*--grant same-project/s,
    );
    assert.match(await cli("my-shop", "run --yes db", ci), /^[1-9]\d*: .*belongs to the project/s);
    assert.match(await cli("my-shop", "down -v", { answer: "n" }), /^1: .*nothing was changed/s);
    await ok("my_shop", "down");
    assert.match(await cli("my-shop", "down -v --yes", ci), /^[1-9]\d*: .*belongs to the project/s);
    await ok("my-shop", "up --grant same-project");
    assert.equal(await variableOf("my-shop"), "my_shop");
    await ok("my-shop", "down -v");
    await ok("my_shop", "up");
  });
  await step("root is asked on another node, and a token nowhere", async () => {
    await ok("build-1", "-p my_shop up", { ...ci, at: 1 });
    await ok("build-2/my_shop", "up", ci);
    assert.match(await cli("n2/my_shop", "down -v", { at: 1 }), /^2: .*by root on n1, and this node is n2/s);
    await ok("n2/my_shop", "up", { at: 1, answer: "y" });
    await ok("n2/my_shop", "up", { at: 1 });
  });
  await step("a token with a scope gets only names within its scope", async () => {
    const { token } = await call("TokenService/Create", {
      name: "pr",
      role: "operate",
      scope: "pr-7",
      images: ["db"],
    });
    await ok("pr_7", "up", { token });
    assert.equal(await variableOf("pr-7"), "pr-7");
  });
  await step("an application of 0.6.0 keeps its variable, also after down", async () => {
    await deployOld("my-wiki", "/srv/my_wiki");
    await ok("my_wiki", "down");
    await ok("my_wiki", "up");
    assert.equal(await variableOf("my-wiki"), "my-wiki");
    assert.match(await cli("my_wiki", "config"), /OF: my-wiki/);
    await ok("build-1", "-p my-wiki up", ci);
    await ok("my_wiki", "up");
  });
  await step("a name that 0.6.0 has shortened stays with the project that confirms it", async () => {
    const [first, second] = ["101", "102"].map((number) =>
      `shop-preview-feature-checkout-redesign-pr-${number}`
    );
    await deployOld(formerName(first)!, `/builds/${first}`);
    assert.doesNotMatch(await cli(first, "up --dry-run", ci), /shortened/);
    assert.match(await cli(second, "up --yes", ci), /^2: .*has a shortened name/s);
    await ok(first, "down", ci);
    assert.match(await cli(first, "up --yes"), /^2: .*has a shortened name/s);
    await ok(first, "up", { answer: "y" });
    await ok(first, "up");
    await ok(second, "up", ci);
    assert.match(await cli(first, "ps"), new RegExp(`${formerName(first)}/db`));
    assert.match(await cli(second, "ps"), new RegExp(`${normalizedName(second)}/db`));
  });
  await step("a network is internal for a project that joins it", async () => {
    const services = { db: { ...DB, networks: ["back"] } };
    const joining = { compose: { services, networks: { back: { external: true, name: "my_store_back" } } } };
    await ok("my_store", "up", { compose: { services, networks: { back: { internal: true } } } });
    assert.match(await cli("tool", "up --yes", joining), /^0: .*cannot reach the internet/s);
    assert.equal(requestOf("tool").internal, true);
    await ok("my_store", "up", { compose: { services, networks: { back: {} } } });
    await ok("tool", "up --yes", joining);
    assert.equal(requestOf("tool").internal, false);
  });
});
