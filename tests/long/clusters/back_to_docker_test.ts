/** Part of `make test-long NAME=clusters`: projects migrate back to a real Docker engine with all their volumes, ports and profiles. */
import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { TestDocker } from "../../support/docker.ts";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";
import { DockerProject } from "../../e2e/support/docker_project.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";

const BOX = 'image: test/box:1, init: true, restart: always, healthcheck: { test: "true", interval: 1s }';
/** The blog migrates from a checkout, which has no consent yet to the network of the other project. */
const BACK = "hypercore down --to-docker --yes --grant network:gate_edge";
const BLOG = `
services:
  web: { ${BOX}, networks: [edge], ports: ["8091:8080"], volumes: ["./uploads:/www", "rows:/rows"] }
  cron: { ${BOX}, profiles: [jobs], volumes: ["queue:/queue"] }
  tool: { ${BOX}, profiles: [tools], volumes: ["cache:/cache", "/scratch"] }
  old: { ${BOX}, volumes: ["archive:/archive"] }
volumes: { rows: , queue: , cache: , archive: }
networks: { edge: { external: true, name: gate_edge } }`;
const GATE = `
services:
  dns: { ${BOX}, networks: [edge], ports: ["53:53/udp", "53:8080"], volumes: ["rows:/rows:ro", "zones:/zones"] }
volumes: { zones: , rows: { external: true, name: my_blog_rows } }
networks: { edge: }`;

Deno.test("projects migrate back to Docker with everything that they own", async (t) => {
  await using agent = await LiveAgent.start();
  await using docker = await TestDocker.start(agent.host);
  await docker.load(busyboxImage(), "test/box:1");
  const create = (name: string, files: Record<string, string>) =>
    DockerProject.create(name, { agent, docker, files });
  const blog = await create("my_blog", { "compose.yaml": BLOG, "uploads/index.html": "hello" });
  const gate = await create("gate", { "compose.yaml": GATE });
  const renamed = `${agent.dir}/renamed`;
  const run = async (script: string, { code = 0, dir = renamed } = {}) => {
    const outcome = await gate.terminal(`cd ${dir} && { ${script}; } </dev/null`);
    assert.equal(outcome.code, code, outcome.out + outcome.err);
    return (outcome.out + outcome.err).replaceAll("\r", "");
  };
  const running = async () => (await docker.ok("ps", "--format={{.Names}}")).trim().split("\n").sort();
  const write = (service: string, path: string) =>
    agent.ok("exec", service, "sh", "-c", `printf ${path} >${path}/file`);

  await docker.ok(
    "volume",
    "create",
    "--label=com.docker.compose.project=my_blog",
    "--label=com.docker.compose.volume=rows",
    "my_blog_rows",
  );
  // On a single node, only backups make the project a managed directory.
  await Deno.mkdir(`${agent.dir}/offsite`);
  await agent.ok("backup", "offsite", "set", `${agent.dir}/offsite`);
  await gate.compose("up", "--detach");
  await blog.compose("--profile=*", "up", "--detach");
  await run("hypercore --profile '*' up --from-docker --with gate --yes --backup every=1h", {
    dir: blog.dir,
  });
  const written = {
    web: ["/rows", "/www"],
    cron: ["/queue"],
    tool: ["/cache", "/scratch"],
    old: ["/archive"],
  };
  for (const [service, paths] of Object.entries(written)) {
    for (const path of paths) await write(`my-blog/${service}`, path);
  }
  await write("gate/dns", "/zones");
  await run("sed -i '/old:/d; s/, archive: / /' compose.yaml", blog);
  await run("hypercore rm --stop --force tool && hypercore --profile jobs up --yes --remove-orphans", blog);
  await run(`hypercore checkout my-blog ${renamed}`, { dir: agent.dir });

  await t.step("a connected project or a taken port rejects it before anything stops", async () => {
    const before = await agent.ok("list", "--quiet");
    assert.match(await run(BACK, { code: 1 }), /--with gate/);
    await run("sed -i s/8091:8080/8092:8080/ compose.yaml");
    const other = (await agent.ok("spawn", "test/box:1", "--name", "other", "-p", "8092:8080/tcp")).trim();
    assert.match(await run(`${BACK} --with gate`, { code: 1 }), /port 8092 .*workload "other"/, other);
    await agent.ok("stop", "other");
    await docker.ok("run", "--detach", "--init", "--name=rival", "--publish=8092:8080", "test/box:1");
    assert.match(await run(`${BACK} --with gate`, { code: 1 }), /port 8092 .*The program docker/);
    await docker.ok("rm", "--force", "rival");
    assert.equal(await agent.ok("list", "--quiet"), before);
  });

  await t.step("the printed commands start both projects with their names, profiles and data", async () => {
    const output = await run(`${BACK} --with gate`);
    for (const [, command] of output.matchAll(/start it with "(.*)"/g)) await run(command, { dir: "/" });
    assert.deepEqual(await running(), ["gate-dns-1", "my_blog-cron-1", "my_blog-web-1"], output);
    const read = (container: string, ...paths: string[]) =>
      docker.ok("exec", container, "cat", ...paths.map((path) => `${path}/file`));
    assert.equal(await read("my_blog-web-1", "/rows", "/www"), "/rows/www");
    assert.equal(await read("my_blog-cron-1", "/queue"), "/queue");
    assert.equal(await read("gate-dns-1", "/rows", "/zones"), "/rows/zones");
    assert.equal(await docker.ok("exec", "gate-dns-1", "wget", "-qO-", "web:8080"), "hello");
    await run("docker compose -p my_blog up -d tool");
    assert.equal(await read("my_blog-tool-1", "/cache", "/scratch"), "/cache/scratch");
    const archive = [
      "run",
      "--rm",
      "--volume=my_blog_archive:/archive",
      "test/box:1",
      "cat",
      "/archive/file",
    ];
    assert.equal(await docker.ok(...archive), "/archive");
    assert.equal(await docker.ok("ps", "--all", "--quiet", "--filter=label=hypercore.moved"), "");
  });

  const pair = (name: string) =>
    create(name, {
      "compose.yaml": `services:
  web: { ${BOX}, volumes: ["rows:/rows"] }
  tool: { ${BOX}, profiles: [tools], volumes: ["cache:/cache"] }
volumes: { rows: , cache: }`,
    });
  const [left, right] = [await pair("left"), await pair("right")];

  await t.step("the guard completes the migration of a project that is down and one that runs", async () => {
    for (const { dir } of [left, right]) await run("hypercore --profile tools up --yes", { dir });
    for (const name of ["left", "right"]) await write(`${name}/tool`, "/cache");
    await agent.ok("down", "left");
    const child = agent.spawnCli(["down", "--to-docker", "--yes", "--with", right.dir], {
      cwd: left.dir,
      stdout: "null",
      env: { ...left.env, COMPOSE_FILE: `${left.dir}/compose.yaml` },
    });
    const output = new Response(child.stderr).text();
    const journals = `${agent.dataDir}/deployments`;
    const open = () => [...Deno.readDirSync(journals)].filter(({ name }) => /^left.*json$/.test(name));
    await until(
      "the departures are in the journal",
      () => open().some(({ name }) => Deno.readTextFileSync(`${journals}/${name}`).includes("wasRunning")),
    );
    child.kill("SIGKILL");
    await child.status;
    const [, log] = /read the result in (\S+)/.exec(await output)!;
    await until("the journal has ended", () => !existsSync(log.replace(/log$/, "json")));
    assert.equal(await docker.ok("exec", "right-tool-1", "cat", "/cache/file"), "/cache");
    await left.compose("up", "--detach", "tool");
    assert.equal(await docker.ok("exec", "left-tool-1", "cat", "/cache/file"), "/cache");
  });
});
