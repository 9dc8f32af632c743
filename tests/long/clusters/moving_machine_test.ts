/** Part of `make test-long NAME=clusters`: several projects move in from a real Docker engine together, whatever happens to the command. */
import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { IS_NEWEST_DOCKER, TestDocker } from "../../support/docker.ts";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";
import { DockerProject, removeKeptVolumes } from "../../e2e/support/docker_project.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { volumesOn } from "../../e2e/support/mirrored_volumes.ts";

const ALONE = ["up", "--from-docker", "--yes"], MOVE = [...ALONE, "--with", "proxy", "--with", "stats"];
const MANAGING = [...MOVE, "--backup", "every=1h"];
const FETCH = ["exec", "gate/gate", "wget", "-qO-", "my_blog-web-1:8080"];
const BACK = ["down", "--to-docker", "--yes"];
const BOX = 'image: test/box:1, init: true, restart: always, healthcheck: { test: "true", interval: 1s }';
const SLOW_TO_STOP = `command: [sh, -c, "trap 'sleep 2; exit' TERM; sleep 1d & wait"]`;
/** Compose 5 no longer prints the label of the placeholder. */
const BLOCKED_NETWORK = IS_NEWEST_DOCKER ? /configuration-only network/ : /moved to Hypercore/;
const EDGE = "networks: { edge: { external: true } }";
const BLOG = `
services:
  web: { ${BOX}, networks: [edge], ports: ["8091:8080"], volumes: ["./uploads:/www"] }
  cron: { ${BOX}, volumes: ["./uploads:/uploads", "rows:/rows", "certs:/certs"], ${SLOW_TO_STOP} }
volumes: { rows: , certs: { external: true } }
${EDGE}`;
/** It starts last. JOB makes its rollout fail or last. */
const PROXY = `
services:
  job: { image: test/box:1, command: "\${JOB:-true}", stop_grace_period: 0s }
  front: { ${BOX}, networks: [edge], ports: ["80:80"], command: "nc -ll -p 80 -e nc my_blog-web-1 8080",
    volumes: ["rows:/rows:ro"],
    depends_on: { job: { condition: service_completed_successfully } } }
volumes: { rows: { external: true, name: my_blog_rows } }
${EDGE}`;
const STATS = `
services:
  reader: { ${BOX}, profiles: [reports], volumes: ["../my_blog/uploads:/relative:ro", "\${UPLOADS}:/absolute:ro"] }
  writer: { ${BOX}, volumes: ["certs:/certs"] }
volumes: { certs: { external: true } }`;

/** Starts a command, and returns once it has printed `pattern`. `log` is the file that it names for its outcome. */
async function runUntil(
  { agent, dir, env }: DockerProject,
  pattern: RegExp,
  { args = MOVE, JOB = "sleep 1d" } = {},
) {
  const child = agent.spawnCli(args, {
    cwd: dir,
    stdout: "null",
    env: { ...env, JOB, COMPOSE_FILE: `${dir}/compose.yaml` },
  });
  const seen = Promise.withResolvers<void>();
  let text = "";
  const write = (part: string) => void (pattern.test(text += part) && seen.resolve());
  const ended = child.stderr.pipeThrough(new TextDecoderStream()).pipeTo(new WritableStream({ write })).then(
    () => child.status,
  );
  await Promise.race([seen.promise, ended]);
  assert.match(text, pattern);
  const signal = (name: Deno.Signal) => (child.kill(name), ended);
  return { child, signal, log: /read the result in (\S+)/.exec(text)![1] };
}

async function outcomeIn(log: string): Promise<string> {
  await until("the journal has ended", () => !existsSync(log.replace(/log$/, "json")));
  return await Deno.readTextFile(log);
}

async function killCleanupProcessOf(log: string): Promise<void> {
  const args = ["--full", `guard-deployment ${log.replace(/\.log$/, "")}`];
  const { stdout } = await new Deno.Command("pgrep", { args }).output();
  Deno.kill(Number(/\d+/.exec(new TextDecoder().decode(stdout))![0]), "SIGKILL");
}

async function succeeds(project: DockerProject, ...args: string[]): Promise<string> {
  const { code, out, err } = await project.hypercore(args);
  assert.equal(code, 0, out + err);
  return err;
}

/** Asserts that Docker runs nothing after each of these commands of Compose. */
async function assertBlocked({ docker, dir }: DockerProject, habits: readonly string[]): Promise<void> {
  for (const habit of habits) {
    const { stderr } = await docker.cli(["compose", "--project-directory", dir, ...habit.split(" ")]);
    assert.equal(await docker.ok("ps", "--quiet"), "", `${habit}: ${stderr}`);
  }
}

Deno.test("the projects of a machine move in together, or not at all", async (t) => {
  await using agent = await LiveAgent.start();
  await using docker = await TestDocker.start(agent.host);
  await docker.load(busyboxImage(), "test/box:1");
  await docker.ok("network", "create", "edge");
  await docker.ok("volume", "create", "certs");
  const create = (name: string, files: Record<string, string>) =>
    DockerProject.create(name, { agent, docker, files });
  const blog = await create("my_blog", { "compose.yaml": BLOG, "uploads/index.html": "hello" });
  const proxy = await create("proxy", { "compose.yaml": PROXY });
  const stats = await create("stats", { "stack.yaml": STATS, "live.env": `UPLOADS=${blog.dir}/uploads` });
  for (const project of [blog, proxy]) await project.compose("up", "--detach");
  const statsFlags = [
    `--file=${stats.dir}/stack.yaml`,
    `--env-file=${stats.dir}/live.env`,
    "--profile=reports",
  ];
  await stats.compose(...statsFlags, "up", "--detach");
  await blog.compose("exec", "cron", "sh", "-c", "printf 1 | tee /rows/n /certs/n");
  const containers = () => Promise.all([blog, proxy, stats].map((project) => project.containers()));
  const before = await containers();
  const serves = (text: string, port = 80) =>
    until(`port ${port} serves "${text}"`, async () => (await agent.request({ port })).text === text);
  const assertInDocker = async (output: string) => {
    assert.deepEqual(await containers(), before, output);
    assert.deepEqual(JSON.parse(await agent.ok("apps", "--json")), [], output);
    assert.doesNotMatch(output, /Cannot set aside/);
    await removeKeptVolumes(agent, output);
    assert.deepEqual(await volumesOn(agent), [], output);
    await serves("hello");
  };

  await t.step("--yes neither moves the other projects nor cuts them off", async () => {
    assert.match(
      (await blog.hypercore(ALONE)).err,
      /--with stats migrates it too[^]*writes to the volume certs too/,
    );
    await docker.ok("stop", "stats-writer-1");
    const { code, err } = await blog.hypercore(ALONE);
    await docker.ok("start", "stats-writer-1");
    assert.match(
      err,
      /proxy-front-1.* the network edge,.* the volume my_blog_rows; add --with proxy,/,
    );
    assert.equal(code, 2);
    await assertInDocker(err);
  });

  await t.step("a terminal confirms them, and a failure of the last brings all back", async () => {
    const { code, out } = await blog.terminal("export JOB=/missing; hypercore up --from-docker", [
      { after: /Move proxy, stats too\?/, type: "y\r" },
      { after: /Allow the items/, type: "y\r" },
    ]);
    assert.match(out, /Cannot deploy "proxy".*job/);
    assert.doesNotMatch(out, /other nodes get a copy/);
    assert.equal(code, 1);
    await assertInDocker(out);
  });

  for (
    const [phase, pattern] of [
      ["the copy", /^copying .*uploads/m],
      ["the stop", /stopping Docker's project my_blog/],
      ["the first rollout", /^web\.1: /m],
    ] as const
  ) {
    await t.step(`Docker serves again after the command is killed in ${phase}`, async () => {
      const { signal, log } = await runUntil(blog, pattern, { args: MANAGING });
      await signal("SIGKILL");
      await assertInDocker(await outcomeIn(log));
    });
  }

  await t.step("no port opens before the last rollout, and a starting agent undoes a dead move", async () => {
    const { signal, log } = await runUntil(blog, /^job\.1: running/m);
    const { status } = await agent.request({ port: 8091 });
    await killCleanupProcessOf(log);
    await signal("SIGKILL");
    await agent.end("SIGKILL");
    await docker.restart(() => agent.run());
    await assertInDocker(await outcomeIn(log));
    assert.equal(status, 0);
  });

  await t.step("an undone move keeps what was written, and lets no running proxy in", async () => {
    await agent.load(busyboxImage(), "test/gate:1");
    const gate = await create("gate", {
      "compose.yaml": `services: { gate: { ${BOX.replace("box", "gate")}, networks: [edge] } }\n${EDGE}`,
    });
    assert.equal((await gate.hypercore(["up", "--yes"])).code, 0);
    const { signal, log } = await runUntil(blog, /^job\.1: running/m, { args: MANAGING });
    const early = await agent.cli(FETCH);
    await agent.host.run("sh", "-c", `printf precious >${blog.dir}/uploads/photo`);
    const seen = await agent.cli(["exec", "stats/reader", "cat", "/relative/photo"]);
    await signal("SIGKILL");
    const output = await outcomeIn(log);
    const [kept] = /my-blog\.\S+--node-\d{8}-\d{6}/.exec(output) ?? assert.fail(output);
    assert.match(await agent.ok("volume", "export", kept), /precious/);
    await removeKeptVolumes(agent, output);
    assert.deepEqual(await containers(), before, output);
    assert.equal(seen.out, "precious", seen.err);
    assert.match(early.err, /can't connect/);
  });

  await t.step("a hangup ends nothing, and Docker stays stopped once a client was served", async () => {
    const { child, signal, log } = await runUntil(blog, /^job\.1: running/m, { JOB: "sleep 3" });
    child.kill("SIGHUP");
    child.kill("SIGSTOP");
    await serves("hello").finally(() => signal("SIGKILL"));
    assert.match(await outcomeIn(log), /is already serving[^]*the deployment has succeeded\n$/);
    assert.deepEqual((await containers()).flat().filter((line) => !line.includes(" exited ")), []);
    await serves("hello", 8091);
  });

  await t.step("the proxy and the reader see what the site writes", async () => {
    await agent.ok("exec", "my-blog/cron", "sh", "-c", "printf new >/uploads/index.html");
    await serves("new");
    assert.equal(await agent.ok(...FETCH), "new");
    assert.equal(
      await agent.ok("exec", "stats/reader", "cat", "/relative/index.html", "/absolute/index.html"),
      "newnew",
    );
  });

  await t.step("volumes stay shared, also after another up, and after a down of their owner", async () => {
    await agent.ok("exec", "my-blog/cron", "sh", "-c", "printf 2 >>/rows/n");
    await agent.ok("exec", "stats/writer", "sh", "-c", "printf 3 >>/certs/n");
    await agent.ok("down", "my-blog", "--volumes");
    for (const project of [blog, proxy]) await succeeds(project, "up");
    assert.equal(await agent.ok("exec", "proxy/front", "cat", "/rows/n"), "12");
    assert.equal(await agent.ok("exec", "my-blog/cron", "cat", "/certs/n"), "13");
    assert.match((await agent.cli(["exec", "proxy/front", "touch", "/rows/n"])).err, /Read-only/);
    assert.equal(Deno.statSync(`${agent.dataDir}-shared`).mode! & 0o777, 0o700);
  });

  await t.step("no habit of Compose starts a second writer on the live files", async () => {
    await assertBlocked(blog, [
      "up --detach",
      "up --detach --force-recreate",
      "start",
      "down",
      "up --detach",
    ]);
  });

  await t.step("a prune of Docker lifts no barrier", async () => {
    await docker.ok("system", "prune", "--force");
    await docker.ok("network", "create", "edge");
    await assertBlocked(blog, ["up --detach", "run --detach cron", "down", "up --detach"]);
    await assert.rejects(blog.compose("up", "--detach"), BLOCKED_NETWORK);
  });

  await t.step("the owner of shared volumes returns to Docker first, and only it writes them", async () => {
    assert.match((await proxy.hypercore(BACK)).err, /"hypercore stop proxy", and this command for my-blog/);
    assert.match((await blog.hypercore(BACK)).err, /first run "hypercore stop (proxy|stats)"/);
    for (const name of ["proxy", "stats"]) await agent.ok("stop", name);
    assert.match(
      (await blog.hypercore(BACK)).err,
      /no longer reach "my-blog" on the network "edge"[^]*--with gate/,
    );
    await agent.ok("stop", "gate");
    await succeeds(blog, ...BACK);
    await blog.compose("up", "--detach");
    await blog.compose("exec", "cron", "sh", "-c", "printf 4 | tee -a /rows/n /certs/n");
    assert.match(
      (await proxy.hypercore(["up", "--yes"])).err,
      /was migrated back to Docker; migrate this project back too/,
    );
    await succeeds(proxy, ...BACK);
    await succeeds(stats, ...statsFlags, ...BACK);
    await proxy.compose("up", "--detach");
    assert.equal(await proxy.compose("exec", "front", "cat", "/rows/n"), "124");
    assert.equal(await blog.compose("exec", "cron", "cat", "/certs/n"), "134");
    assert.deepEqual([...Deno.readDirSync(`${agent.dataDir}-shared`)], []);
    for (const project of [proxy, blog]) await project.compose("down", "--timeout=0");
  });

  await t.step(
    "the containers that a move has blocked find each other again after the way back",
    async () => {
      const notes = await create("notes", {
        "compose.yaml": `services: { web: { ${BOX}, volumes: ["./www:/www"] }, client: { ${BOX} } }`,
        "www/index.html": "note",
      });
      await notes.compose("up", "--detach");
      await succeeds(notes, ...ALONE);
      await assert.rejects(notes.compose("run", "--detach", "web"), BLOCKED_NETWORK);
      await assertBlocked(notes, ["start"]);
      await succeeds(notes, ...BACK);
      await notes.compose("up", "--detach", "--wait");
      assert.equal(await notes.compose("exec", "client", "wget", "-qO-", "web:8080"), "note");
    },
  );

  await t.step("a service runs again after the covering of its folder is killed", async () => {
    const { dir } = await create("pages", { "index.html": "page" });
    const wiki = await create("wiki", {
      "compose.yaml": `services: { web: { ${BOX}, volumes: ["${dir}:/pages"] } }`,
    });
    const { code, err } = await wiki.hypercore(["up", "--yes"]);
    assert.equal(code, 0, err);
    const { signal, log } = await runUntil(wiki, /^web\.1: stopped/m, {
      args: ["up", "--yes", "--backup", "every=1h"],
    });
    await signal("SIGKILL");
    await outcomeIn(log);
    assert.equal(await agent.ok("exec", "wiki/web", "cat", "/pages/index.html"), "page");
  });

  const HOSTED = `
services:
  hub: { ${BOX}, network_mode: host, volumes: ["./data:/data", "rows:/rows"], ${SLOW_TO_STOP} }
  job: { image: test/box:1, command: "\${JOB:-true}", depends_on: [hub] }
  last: { ${BOX}, depends_on: { job: { condition: service_completed_successfully } } }
volumes: { rows: }`;
  const hub = await create("hub", { "compose.yaml": HOSTED, "data/a": "old" });

  await t.step(
    "with the host's network, a failed move keeps its volumes, and a killed one completes",
    async () => {
      await agent.ok("node", "allow", "host-network");
      await hub.compose("up", "--detach");
      await hub.compose("exec", "hub", "cp", "/data/a", "/rows/a");
      const args = ALONE;
      const { err } = await hub.hypercore(args, { env: { JOB: "/missing" } });
      assert.match(err, /Docker runs .* again[^]*That data is kept in .*hub_rows-\d{8}-\d{6}/);
      const { signal, log } = await runUntil(hub, /^job\.1: running/m, { args, JOB: "sleep 3" });
      await signal("SIGKILL");
      assert.match(await outcomeIn(log), /the deployment has succeeded\n$/);
    },
  );

  await t.step("a way back that is killed leaves the site running, here or in Docker", async () => {
    const args = ["down", "--to-docker"], { signal, log } = await runUntil(hub, /^stopping hub/m, { args });
    await until("it stops", async () => /stopp/.test(await agent.ok("apps", "hub")));
    await signal("SIGKILL");
    await outcomeIn(log);
    await agent.ok("exec", "hub/hub", "sh", "-c", "printf new | tee /data/a >/rows/a");
    const late = await runUntil(hub, /^the former/m, { args, JOB: "true" });
    await late.signal("SIGKILL");
    assert.match(await outcomeIn(late.log), /hub was migrated back to Docker, and is running there/);
    assert.equal(await docker.ok("exec", "hub-hub-1", "cat", "/data/a", "/rows/a"), "newnew");
  });

  await t.step("a way back that is killed during a slow stop starts all services again", async () => {
    const web =
      `{ image: test/box:1, stop_signal: SIGTERM, stop_grace_period: 8s, command: [sh, -c, "trap 'echo ending' TERM; rm -f /first-run; while :; do sleep 0.1; done"] }`;
    const slow = await create("slow", { "compose.yaml": `services: { web: ${web} }` });
    await succeeds(slow, "up", "--yes");
    await agent.ok("exec", "slow/web", "touch", "/first-run");
    const { signal, log } = await runUntil(slow, /^stopping slow/m, { args: BACK });
    await until("it gets its signal", async () => /ending/.test(await agent.ok("logs", "slow/web")));
    await signal("SIGKILL");
    await outcomeIn(log);
    await agent.ok("exec", "slow/web", "test", "!", "-e", "/first-run");
  });

  await t.step("a global service takes this node's volumes to Docker", async () => {
    const probe = await create("probe", {
      "compose.yaml":
        `services: { web: { ${BOX}, deploy: { mode: global }, volumes: ["rows:/rows"] } }\nvolumes: { rows: }`,
    });
    await succeeds(probe, "up", "--yes");
    await agent.ok("exec", "probe/web", "sh", "-c", "printf row >/rows/a");
    assert.doesNotMatch(await succeeds(probe, "down", "--to-docker"), /only the cluster has/);
    await probe.compose("up", "--detach");
    assert.equal(await docker.ok("exec", "probe-web-1", "cat", "/rows/a"), "row");
  });
});
