import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { dirname } from "node:path";
import { MAX_PROJECT_BYTES } from "../../agent/apps/core/limits.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { AppService } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { withoutShell } from "../../runtime/testing/memory_engine.ts";
import { writeTar } from "../support/tar.ts";
import { clientOf, startNodes, untilRecordsAgree } from "./nodes.ts";

const COMPOSE = `
include: [parts/cache.yaml]
services:
  web:
    image: web:\${TAG}
    profiles: [live]
    env_file: web.env
    environment: [REGION]
    secrets: [key]
    volumes: [./conf:/conf:ro, ./Caddyfile:/Caddyfile, ./data:/data]
    healthcheck: {test: [CMD, "true"], start_interval: 100ms}
secrets: {key: {file: keys/web}}
`;
const FILES = {
  "site.yaml": COMPOSE,
  "parts/cache.yaml": "volumes: {cache: {}}",
  ".env": "TAG=1",
  "web.env": "PASSWORD=open-sesame",
  "keys/web": "key",
  "conf/sites/a.conf": "listen",
  "Caddyfile": "respond",
};

function write(dir: string, files: Record<string, string>): void {
  for (const [path, text] of Object.entries(files)) {
    Deno.mkdirSync(dirname(`${dir}/${path}`), { recursive: true });
    Deno.writeTextFileSync(`${dir}/${path}`, text);
  }
}

Deno.test("a project outlives its folder", async ({ step }) => {
  await using cluster = await startNodes(["n1", "n2"]);
  const { nodes, nodes: [n1, n2] } = cluster, dir = `${n1.dataDir}/projects`;
  for (const { engine } of nodes) engine.onExec = withoutShell();
  const cli = async (line: string, { cwd = dir, node = n1, code = 0 } = {}) => {
    const env = { HYPERCORE_API: `127.0.0.1:${node.running.apiAddress.port}`, REGION: "north" };
    const { out, err, ...result } = await runCli(line.split(" "), { env, cwd });
    assert.equal(result.code, code, out + err);
    await untilRecordsAgree(nodes);
    return out + err;
  };
  const up = (directory: string) =>
    cli("-p shop -f site.yaml --profile live up --yes", { cwd: `${dir}/${directory}` });
  const read = (path: string) => Deno.readTextFileSync(`${dir}/${path}`);
  const stored = () => n2.running.records.list("content/shop/project-");
  const deploy = (fields: object, template: object = {}) => {
    const services = [{ name: "web", isDisabled: true, template: { imageRef: "web:1", ...template } }];
    const application = { name: "other", services, ...fields };
    return Array.fromAsync(clientOf(n1, AppService).deploy({ application }));
  };
  write(`${dir}/shop`, { ...FILES, "data/rows": "rows" });
  Deno.chmodSync(`${dir}/shop/keys/web`, 0o600);
  await up("shop");
  Deno.removeSync(`${dir}/shop`, { recursive: true });

  await step("another node writes it into a private folder, whose deploy changes nothing", async () => {
    const report = await cli("checkout shop again", { node: n2 });
    for (const [path, text] of Object.entries(FILES)) assert.equal(read(`again/${path}`), text);
    assert.equal(Deno.statSync(`${dir}/again`).mode! & 0o777, 0o700);
    assert.match(
      report,
      /^the data of data stays in the cluster\nmissing: the variable REGION of the shell$/m,
    );
    const [, advised] = /in that directory: hypercore (.*)/.exec(report)!;
    assert.match(await cli(`${advised} --yes`, { cwd: `${dir}/again` }), /^= web +keep/m);
    assert.match(await cli("checkout shop again", { code: 1 }), /it already exists; choose a new directory/);
  });

  await step("a comment is kept without a new revision, and a rollback brings its files back", async () => {
    write(`${dir}/again`, { ".env": "TAG=1 # stable" });
    await up("again");
    assert.equal(stored().length, 1);
    write(`${dir}/again`, { ".env": "TAG=2", "conf/sites/a.conf": "edited" });
    await up("again");
    await cli("rollback shop");
    assert.match(await cli("checkout shop"), /revision 3 .*\n.*"rollback to 1"/);
    assert.deepEqual([read("shop/.env"), read("shop/conf/sites/a.conf")], ["TAG=1 # stable", "listen"]);
  });

  await step("it is stored like a secret, and no workload can mount it", async () => {
    const [{ key, isSealed }] = stored();
    assert.ok(isSealed);
    await assert.rejects(deploy({}, { files: [{ record: key, target: "/project" }] }), /invalid_argument/);
    const files = [{ path: "large", data: new Uint8Array(MAX_PROJECT_BYTES) }];
    await assert.rejects(deploy({ project: { files } }), /its project has more than/);
  });

  await step("a checkout writes only into its folder, and no setuid file", async () => {
    const data = new Uint8Array(1);
    const archive = writeTar({ out: { symlink: dir }, tool: { content: "", mode: 0o4755 } });
    const directory = { path: "conf", isDirectory: true, data: archive };
    for (const path of ["../stray", "/../../stray", "conf/out/stray"]) {
      await deploy({ project: { files: [directory, { path, data }] } });
      assert.match(
        await cli("checkout other", { code: 1 }),
        /is outside the project directory|through a symbolic link/,
      );
      assert.ok(!existsSync(`${dir}/other`));
    }
    await deploy({ project: { files: [directory, { path: `${dir}/stray`, data }] } });
    assert.match(await cli("checkout other"), /^missing: .*stray, which is outside the project/m);
    assert.ok(existsSync(`${dir}/other/.outside${dir}/stray`) && !existsSync(`${dir}/stray`));
    assert.equal(Deno.statSync(`${dir}/other/conf/tool`).mode! & 0o7777, 0o755);
    await assert.rejects(
      deploy({ project: { arguments: ["--api", "elsewhere"] } }),
      /can only have the flags/,
    );
  });

  await step("--no-build refuses a service that was never built", async () => {
    write(`${dir}/new`, { "compose.yaml": "services: {web: {build: .}}" });
    assert.match(await cli("up --no-build", { cwd: `${dir}/new`, code: 1 }), /"web" was never built/);
  });
});
