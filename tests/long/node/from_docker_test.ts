/** `up --from-docker` with a real Docker engine beside one agent. tests/long/clusters/migration_from_docker_test.ts has the cases that take longer. */
import assert from "node:assert/strict";
import { TestDocker } from "../../support/docker.ts";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";
import { DockerProject } from "../../e2e/support/docker_project.ts";
import { describeFiles, writeOddFiles } from "../../e2e/support/odd_files.ts";
import { sharedAgent } from "../../e2e/support/shared_agent.ts";

/** Like RabbitMQ, `db` keeps its data under its host name. It writes a last time when it gets its stop signal. */
const COMPOSE = `
services:
  db:
    image: test/db:1
    restart: always
    stop_signal: SIGUSR1
    healthcheck: { test: "test -e /data/ready", interval: 300ms, retries: 1000 }
    command: [sh, -c, "trap 'echo stopped | tee -a /data/log /state >>/uploads/log; exit' USR1; touch /queue/$$(hostname); sleep 1d & wait"]
    volumes: ["data:/data", "./uploads:/uploads", "./state:/state"]
  web:
    build: .
    init: true
    restart: on-failure
    ports: ["8088:8080"]
    depends_on: [db]
    volumes: [/cache]
volumes:
  data:
`;

Deno.test("a project moves in from Docker with its data, and back", async (t) => {
  const agent = await sharedAgent();
  await using docker = await TestDocker.start(agent.host);
  const version = (text: string) => busyboxImage({ text, config: { Volumes: { "/queue": {} } } });
  const first = version("16");
  await docker.load(first, "test/db:1");
  await docker.load(busyboxImage({ text: "built" }), "test/base:1");
  const files = {
    "compose.yaml": COMPOSE,
    Dockerfile: "FROM test/base:1\nENV A=1\n",
    "uploads/log": "",
    state: "",
  };
  const shop = await DockerProject.create("shop", { agent, docker, files });
  await shop.compose("up", "--detach");
  await docker.load(version("17"), "test/db:1");
  await docker.ok(
    "exec",
    "shop-web-1",
    "sh",
    "-c",
    "echo cached >/cache/page; mkdir /mail; touch /mail/1 /tmp/scratch",
  );
  const hostname = (await docker.ok("exec", "shop-db-1", "hostname")).trim();
  const data = (await docker.ok("volume", "inspect", "--format", "{{.Mountpoint}}", "shop_data")).trim();
  await writeOddFiles(`${data}/odd`);
  const odd = await describeFiles(`${data}/odd`);
  const inDb = (script: string) => agent.ok("exec", "shop/db", "sh", "-c", script);
  const page = async () => (await agent.request({ port: 8088 })).text;

  await t.step("a first deployment does not start empty, even with --yes", async () => {
    assert.match((await shop.hypercore(["up", "--yes"])).err, /shop-db-1 writes .*--from-docker/);
    const { code, err } = await shop.hypercore(["up", "--yes", "--no-in-place"]);
    assert.equal(code, 2, err);
    assert.match(
      err,
      /Docker has data of this project, in the volume shop_data.*--from-docker.*--no-from-docker/,
    );
  });

  await t.step(
    "a folder that was replaced below its container is refused before anything stops",
    async () => {
      await Deno.rename(`${shop.dir}/uploads`, `${shop.dir}/former`);
      await Deno.mkdir(`${shop.dir}/uploads`);
      const { err } = await shop.hypercore(["up", "--from-docker", "--yes"]);
      await Deno.rename(`${shop.dir}/former`, `${shop.dir}/uploads`);
      assert.match(err, /shop-db-1 sees different files at \/uploads/);
      assert.deepEqual(await shop.containers(), ["db running always", "web running on-failure"]);
    },
  );

  await t.step("the move brings volumes, images and host names, and leaves folders alone", async () => {
    const moving = shop.hypercore(["up", "--from-docker", "--yes"]);
    await Promise.race([moving, until("the rollout begins", async () => (await agent.list()).length > 0)]);
    await agent.host.run("touch", `${shop.dir}/uploads/late`);
    await until(
      "db gets ready",
      async () => (await agent.cli(["exec", "shop/db", "touch", "/data/ready"])).code === 0,
    );
    const { code, out, err } = await moving;
    assert.equal(code, 0, err);
    await inDb("test -e /uploads/late");
    assert.doesNotMatch(
      (await agent.host.run("findmnt", "--list", "--output=TARGET")).stdout,
      new RegExp(`^${shop.dir}`, "m"),
    );
    assert.match(out, /^ +copies Docker's volume shop_data \(.*iB\)$/m);
    assert.deepEqual(out.match(/^! leaves behind the files that \S+|^ {4}\/.*/gm), [
      "! leaves behind the files that shop-web-1",
      "    /mail/",
    ]);
    assert.deepEqual(await shop.containers(), ["db exited unless-stopped", "web exited no"]);
    await until("the port leads to the built image", async () => await page() === "built");
    assert.equal(
      await inDb("cat /data/log /uploads/log /state; hostname; ls /queue; cat /www/index.html"),
      `stopped\nstopped\nstopped\n${hostname}\n${hostname}\n16`,
    );
    assert.equal(await agent.ok("exec", "shop/web", "cat", "/cache/page"), "cached\n");
    const { path } = JSON.parse(await agent.ok("volume", "inspect", "shop_data"));
    assert.equal(await describeFiles(`${path}/odd`), odd);
  });

  await t.step("a second migration copies nothing, and a later deployment keeps the host name", async () => {
    await inDb("printf ours >/data/ours");
    const again = await shop.hypercore(["up", "--from-docker", "--yes"]);
    assert.equal(again.code, 0, again.err);
    assert.match(again.err, /is migrated already/);
    assert.equal(await inDb("cat /data/ours; rm /data/ours"), "ours");
    const { code, err } = await shop.hypercore(["up", "--force-recreate", "db"]);
    assert.equal(code, 0, err);
    assert.equal(await inDb("hostname; cat /www/index.html"), `${hostname}\n16`);
  });

  const BACK = ["down", "--to-docker"], READ = "cat /data/new /queue/new /uploads/new; tail -n 1 /state";
  const succeeds = async (...args: string[]) => {
    const { code, err } = await shop.hypercore(args);
    assert.equal(code, 0, err);
    return err;
  };
  const inDocker = (script: string) => docker.ok("exec", "shop-db-1", "sh", "-c", script);

  await t.step("one command brings the new data back to Docker", async () => {
    await inDb("echo new | tee /data/new /queue/new /state >/uploads/new");
    const [, kept] = /shop_data\/_data is kept at (.*)/.exec(await succeeds(...BACK))!;
    assert.equal(await Deno.readTextFile(`${kept}/log`), "stopped\n");
    await shop.compose("up", "--detach");
    assert.equal(
      await inDocker("cat /data/new /queue/new /uploads/new /state"),
      "new\nnew\nnew\nnew\nstopped\n",
    );
    assert.equal(await inDocker("hostname; cat /www/index.html"), `${hostname}\n16`);
    assert.equal(await describeFiles(`${data}/odd`), odd);
    assert.deepEqual(await shop.containers(), ["db running always", "web running on-failure"]);
    await until("Docker serves the port", async () => await page() === "built");
  });

  await t.step("neither a repetition nor a deployment returns to the outdated volumes", async () => {
    await inDocker("echo newer | tee /data/new /queue/new >/uploads/new");
    assert.match((await shop.hypercore(BACK)).err, /it has been migrated back already/);
    await shop.compose("stop");
    await succeeds(...BACK);
    const { err } = await shop.hypercore(["up", "--yes", "--no-from-docker"]);
    assert.match(err, /its volumes here are outdated/);
    for (const [, name] of err.matchAll(/volume remove ([^;"]+)/g)) await agent.ok("volume", "remove", name);
    const switches = ["uploads", "state"].map((name) => `--mount-data=db:/${name}=switch`);
    await succeeds("up", "--from-docker", "--yes", "--no-in-place", ...switches);
    assert.equal(await inDb(READ), "newer\nnewer\nnewer\nstopped\n");
  });

  await t.step("the data also reaches a Docker that has never had it", async () => {
    await shop.compose("down", "--volumes");
    await Deno.remove(`${shop.dir}/uploads`, { recursive: true });
    await succeeds(...BACK, "--yes");
    await shop.compose("up", "--detach");
    assert.equal(await inDocker(READ), "newer\nnewer\nnewer\nstopped\n");
    assert.equal(await docker.ok("exec", "shop-web-1", "cat", "/cache/page"), "cached\n");
  });
});
