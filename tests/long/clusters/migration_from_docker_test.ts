/** Part of `make test-long NAME=clusters`: what `up --from-docker` refuses and undoes, and its rarer cases, with a real Docker engine. */
import assert from "node:assert/strict";
import { TestDocker } from "../../support/docker.ts";
import { busyboxImage } from "../../support/images.ts";
import { startRegistry } from "../../support/registry.ts";
import { until } from "../../support/until.ts";
import { DockerProject, removeKeptVolumes } from "../../e2e/support/docker_project.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { volumesOn } from "../../e2e/support/mirrored_volumes.ts";

const MOVE = ["up", "--from-docker", "--yes"], REGISTRY = "127.0.0.1:5000";
const BOX = "image: test/box:1, init: true";
/** A job that cannot start, unless JOB is its command. */
const MIGRATE =
  'migrate: { image: test/box:1, command: "${JOB:-/missing}", stop_grace_period: 0s, depends_on: [db] }';
const JOB = { JOB: "true" };
const AFTER_MIGRATE = "depends_on: { migrate: { condition: service_completed_successfully } }";
/** Its `web` takes two seconds to stop. */
const FRAGILE = `
services:
  db: { ${BOX}, restart: always, volumes: ["data:/data", "./files:/files"], ports: ["8090:8080"] }
  ${MIGRATE}
  web: { ${BOX}, restart: "on-failure:3", ${AFTER_MIGRATE}, command: [sh, -c, "trap 'sleep 2; exit 1' TERM; sleep 1d & wait"] }
  paused: { ${BOX}, restart: unless-stopped }
  stopped: { ${BOX}, restart: always }
volumes: { data: }
`;

async function start({ docker, dir }: DockerProject): Promise<void> {
  const { code, stderr } = await docker.cli([
    "compose",
    "--project-directory",
    dir,
    "up",
    "--detach",
  ], {
    env: JOB,
  });
  assert.equal(code, 0, stderr);
}

Deno.test("a move from Docker refuses or undoes what cannot work", async (t) => {
  await using agent = await LiveAgent.start();
  await using docker = await TestDocker.start(agent.host);
  await docker.load(busyboxImage({ text: "box" }), "test/box:1");
  const create = (name: string, compose: string, files = {}) =>
    DockerProject.create(name, { agent, docker, files: { "compose.yaml": compose, ...files } });
  const shop = await create("shop", FRAGILE, { "files/a": "a" });
  await start(shop);
  await shop.compose("pause", "paused");
  await shop.compose("stop", "stopped");
  await docker.ok("exec", "shop-db-1", "dd", "if=/dev/urandom", "of=/data/rows", "bs=1M", "count=20");
  const before = await shop.containers();
  const startedAt = () => docker.ok("inspect", "--format", "{{.State.StartedAt}}", "shop-db-1");
  const assertUndone = async () => {
    assert.deepEqual(await shop.containers(), before);
    assert.deepEqual(await volumesOn(agent), []);
    for (const command of [["apps"], ["image", "list"]]) {
      assert.deepEqual(JSON.parse(await agent.ok(...command, "--json")), []);
    }
    await until("Docker serves the port", async () => (await agent.request({ port: 8090 })).text === "box");
  };
  const assertRefused = async (pattern: RegExp, { args = MOVE, env = {} } = {}) => {
    const since = await startedAt(), { code, err } = await shop.hypercore(args, { env });
    assert.match(err, pattern);
    assert.notEqual(code, 0);
    assert.equal(await startedAt(), since);
    await assertUndone();
  };

  await t.step("a dry run shows the sizes, although Docker has the ports", async () => {
    const { code, out, err } = await shop.hypercore(["up", "--from-docker", "--dry-run"]);
    assert.equal(code, 0, err);
    assert.match(out, /^ +copies Docker's volume shop_data \(20\.\d MiB\)$[^]*^\+ db +create/m);
    await assertUndone();
  });

  await t.step("each obstacle is one error, before anything stops", async () => {
    await assertRefused(/needs your consent/, { args: ["up", "--from-docker"] });
    await assertRefused(/Docker runs this directory as the project shop; add -p shop$/m, {
      args: [...MOVE, "-p", "other"],
    });
    await assertRefused(/the Docker engine is at ssh:\/\/elsewhere;/, {
      env: { DOCKER_HOST: "ssh://elsewhere" },
    });
    await assertRefused(/connect to the docker .*; start Docker$/im, {
      env: { DOCKER_HOST: "unix:///none" },
    });
    await assertRefused(/that requires 3 reachable nodes/, { args: [...MOVE, "--copies", "2"] });
    await docker.ok("run", "--detach", "--name=guest", "--volume=shop_data:/data", "test/box:1");
    await assertRefused(/container guest writes to the volume shop_data too/);
    await docker.ok("rm", "--force", "guest");
    const clone = await create("clone", FRAGILE);
    assert.match(
      (await clone.hypercore([...MOVE, "-p", "shop"])).err,
      /keeps data in \S+\/shop; run this command in that directory/,
    );
    const dir = `${agent.dataDir}/volumes`;
    await agent.host.run("mount", "--mkdir", "-t", "tmpfs", "-o", "size=10m,mode=700", "tmpfs", dir);
    await assertRefused(/on node "n1": 2\d MiB are needed, \d+ MiB are free/).finally(() =>
      agent.host.run("umount", dir)
    );
  });

  await t.step("after a failed rollout, exactly the containers that ran run again", async () => {
    const { code, err } = await shop.hypercore(MOVE);
    assert.match(
      err,
      /Cannot deploy "shop".*migrate[^]*Docker runs shop-db-1, shop-paused-1, shop-web-1 again/,
    );
    assert.equal(code, 1);
    assert.equal((await removeKeptVolumes(agent, err)).length, 1, err);
    await assertUndone();
  });

  for (
    const [phase, after] of [
      ["Docker stops", /stopping Docker's/],
      ["the rollout runs", /migrate +running/],
    ] as const
  ) {
    await t.step(`ctrl-c while ${phase} brings Docker's project back`, async () => {
      const { out } = await shop.terminal(
        `trap : INT; export JOB="sleep 1d"; hypercore ${MOVE.join(" ")}; echo code $?`,
        [{ after, type: "\x03" }],
      );
      assert.match(out, /Docker runs .* again[^]*: interrupted\r\ncode 130/);
      assert.equal((await removeKeptVolumes(agent, out)).length, phase === "Docker stops" ? 0 : 1, out);
      await assertUndone();
    });
  }

  await t.step("during the rollout, no client reaches the copies, and Docker starts nothing", async () => {
    const child = agent.spawnCli(MOVE, { cwd: shop.dir, env: { ...shop.env, JOB: "sleep 1d" } }),
      output = child.output();
    await until(
      "the job runs",
      async () => (await agent.list()).filter(({ status }) => status === "running").length === 4,
    );
    const { status } = await agent.request({ port: 8090 });
    const habit = await docker.cli(["compose", "--project-directory", shop.dir, "up", "--detach", "db"]);
    child.kill("SIGTERM");
    const { code, stderr } = await output;
    assert.equal(code, 130);
    assert.match(habit.stderr, /moved-to-hypercore|already in use/);
    await removeKeptVolumes(agent, new TextDecoder().decode(stderr));
    assert.equal(status, 0);
    await assertUndone();
  });

  await t.step("a terminal asks before an empty start, and later deployments do not", async () => {
    const blog = await create(
      "blog",
      `services: { db: { ${BOX}, volumes: ["data:/data"] } }\nvolumes: { data: }`,
    );
    await blog.compose("create");
    await agent.load(busyboxImage(), "test/box:1");
    const answer = (type: string) =>
      blog.terminal("hypercore up", [{ after: /blog_data[^]*Start without it\?/, type }]);
    assert.match((await answer("\r")).out, /nothing was changed/);
    assert.equal((await answer("y\r")).code, 0);
    await agent.ok("down", "blog");
    assert.match((await blog.hypercore(MOVE)).err, /the cluster has its volume blog_data already/);
    assert.equal((await blog.hypercore(["up"])).code, 0);
    await agent.ok("down", "blog", "--volumes");
    assert.equal((await blog.hypercore(["up", "--no-from-docker"])).code, 0);
    await agent.ok("down", "blog", "--volumes");
  });

  await t.step(
    "after docker compose down, the named volumes move, with the version of the image",
    async () => {
      await using registry = await startRegistry();
      await using _served = await registry.serveOn(agent.host, REGISTRY);
      await registry.push(busyboxImage({ text: "16" }), "db:stable");
      const wiki = await create(
        "my_wiki",
        `
services: { db: { image: "${REGISTRY}/db:stable", init: true, volumes: ["own:/a", "named:/b", "shared:/c"] } }
volumes: { own: , named: { name: pages }, shared: { external: true } }`,
      );
      await docker.ok("volume", "create", "shared");
      await wiki.compose(
        "run",
        "--rm",
        "--no-TTY",
        "db",
        "sh",
        "-c",
        "for each in a b c; do echo $each >/$each/row; done",
      );
      await wiki.compose("down");
      await registry.push(busyboxImage({ text: "17" }), "db:stable");
      const read = () =>
        agent.ok("exec", "my-wiki/db", "cat", "/a/row", "/b/row", "/c/row", "/www/index.html");
      const succeeds = async (...args: string[]) => {
        const { code, err } = await wiki.hypercore(args);
        assert.equal(code, 0, err);
      };
      await succeeds(...MOVE);
      assert.equal(await read(), "a\nb\nc\n16");
      await succeeds("down");
      await succeeds("up");
      assert.equal(await read(), "a\nb\nc\n16");
      await succeeds("up", "--pull");
      assert.equal(await read(), "a\nb\nc\n17");
      await succeeds("down");
    },
  );

  await t.step("after docker compose down, the image that Docker has built is not built again", async () => {
    const app = await create("app", "services: { my_web: { build: ., image: mine, init: true } }", {
      Dockerfile: "FROM test/box:1\nENV V=1",
    });
    await app.compose("create");
    await app.compose("down");
    await docker.ok("volume", "create", "--label=com.docker.compose.project=app", "app_unused");
    await Deno.writeTextFile(`${app.dir}/Dockerfile`, "FROM test/box:1\nENV V=2");
    const { code, err } = await app.hypercore(MOVE);
    assert.equal(code, 0, err);
    assert.match(err, /^warning: Docker's volume app_unused is not copied/m);
    assert.equal(await agent.ok("exec", "app/my-web", "sh", "-c", "echo $V"), "1\n");
  });

  await t.step("after a move, a restart of dockerd starts none of the containers", async () => {
    const { code, err } = await shop.hypercore(MOVE, { env: JOB });
    assert.equal(code, 0, err);
    await docker.restart();
    assert.deepEqual((await shop.containers()).filter((line) => !line.includes(" exited ")), []);
  });
});

Deno.test("a project moves from Docker into a cluster", async (t) => {
  await using cluster = await LiveCluster.start(3, { flags: ["--profile", "lan"] });
  const [agent] = cluster.agents;
  await using docker = await TestDocker.start(agent.host);
  await docker.load(busyboxImage({ config: { Volumes: { "/queue": {} } } }), "test/box:1");
  const directory = `${agent.dir}/uploads`;
  await Deno.mkdir(directory);
  const compose = `
services:
  db: { ${BOX}, volumes: ["data:/data", "${directory}:/uploads"] }
  ${MIGRATE}
  queue: { ${BOX}, ${AFTER_MIGRATE}, deploy: { placement: { constraints: [node.hostname != n1] } } }
volumes: { data: }`;
  const shop = await DockerProject.create("shop", { agent, docker, files: { "compose.yaml": compose } });
  await start(shop);
  const write = (text: string) =>
    docker.ok("exec", "shop-db-1", "sh", "-c", `echo ${text} | tee /data/a /uploads/a /queue/a`);
  await write("old");
  await docker.ok("exec", "shop-queue-1", "sh", "-c", "echo queued >/queue/a");
  const move = (env = {}) =>
    shop.hypercore([...MOVE, "--copies", "2", "--backup", "every=1h"], { env, deadlineMs: 300_000 });

  await t.step("a failure leaves only the volumes that it sets aside", async () => {
    const { code, err } = await move();
    assert.match(err, /Docker runs shop-db-1, shop-queue-1 again/);
    assert.equal(code, 1);
    const [kept] = /shop_data-\d{8}-\d{6}/.exec(err) ?? assert.fail(err);
    assert.match(await agent.ok("volume", "export", kept), /old\n/);
    assert.doesNotMatch(err, /Cannot set aside/);
    await removeKeptVolumes(agent, err);
    assert.deepEqual((await volumesOn(agent)).filter(({ node }) => node !== ""), [], err);
  });

  await t.step("the next attempt has the newer data, and ends when all of it is mirrored", async () => {
    await write("new");
    const { code, err } = await move(JOB);
    assert.equal(code, 0, err);
    const volumes = (await volumesOn(agent)).filter(({ node }) => node !== "");
    assert.deepEqual(volumes.map(({ copies }) => copies?.filter(({ state }) => state === "in sync").length), [
      3,
      3,
      3,
      3,
      3,
    ]);
    assert.equal(
      await agent.ok("exec", "shop/db", "cat", "/data/a", "/uploads/a", "/queue/a"),
      "new\nnew\nnew\n",
    );
    assert.equal(await agent.ok("exec", "shop/queue", "cat", "/queue/a"), "queued\n");
    await agent.ok("exec", "shop/db", "sh", "-c", "echo live >/uploads/a");
    assert.equal((await agent.host.run("cat", `${directory}/a`)).stdout, "live\n");
    assert.equal(volumes.find(({ name }) => name === "shop_data")!.node, "n1");
  });

  await t.step("without copies, a service stays with the folder that it wrote", async () => {
    await agent.ok("down", "shop");
    const directory = `${agent.dir}/pages`;
    const text = `services: { web: { ${BOX}, volumes: ["${directory}:/uploads"] } }`;
    const site = await DockerProject.create("site", { agent, docker, files: { "compose.yaml": text } });
    await start(site);
    assert.match(
      (await site.hypercore(["up", "--yes", "--no-in-place"])).err,
      /Docker has data of this project, in anonymous volumes and \S+, which Docker can still write to/,
    );
    // Here all nodes see the folder, as if each had one of that name.
    for (const each of cluster.agents) await each.ok("node", "allow", directory);
    await agent.spawn("test/box:1", "--node", "n1", "--memory", "512");
    const { code, err } = await site.hypercore(MOVE);
    assert.equal(code, 0, err);
    assert.match(err, /^web\.1: running on n1$/m);
  });
});

Deno.test("mirrored volumes and a covered project return to Docker", async () => {
  await using cluster = await LiveCluster.start(3, { flags: ["--profile", "lan"] });
  const [agent] = cluster.agents;
  await using docker = await TestDocker.start(agent.host);
  await docker.load(busyboxImage(), "test/box:1");
  const compose =
    `services: { db: { ${BOX}, volumes: ["data:/data", "./files:/files", "./state:/state"] } }\nvolumes: { data: }`;
  const shop = await DockerProject.create("shop", {
    agent,
    docker,
    files: { "compose.yaml": compose, state: "" },
  });
  await start(shop);
  const moved = await shop.hypercore([...MOVE, "--copies", "2"], { deadlineMs: 300_000 });
  assert.equal(moved.code, 0, moved.err);
  const refused = await shop.terminal("exec 3>files/log; hypercore down --to-docker");
  assert.match(refused.out, /is still writing there, and those writes would be lost/);
  await agent.ok("exec", "shop/db", "sh", "-c", "echo new | tee /data/a /files/a /state");
  const { code, err } = await shop.hypercore(["down", "--to-docker"]);
  assert.equal(code, 0, err);
  await start(shop);
  assert.equal(
    await docker.ok("exec", "shop-db-1", "cat", "/data/a", "/files/a", "/state"),
    "new\nnew\nnew\n",
  );
});
