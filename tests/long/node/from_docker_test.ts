/** `up --from-docker` with a real Docker engine beside one agent. tests/long/clusters/moving_in_test.ts has the cases that take longer. */
import assert from "node:assert/strict";
import { TestDocker } from "../../support/docker.ts";
import { commandsOf } from "../../support/documents.ts";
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
    healthcheck: { test: "true", interval: 300ms }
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
  await docker.load(version("16"), "test/db:1");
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
  await docker.ok("exec", "shop-web-1", "sh", "-c", "echo cached >/cache/page");
  const hostname = (await docker.ok("exec", "shop-db-1", "hostname")).trim();
  const data = (await docker.ok("volume", "inspect", "--format", "{{.Mountpoint}}", "shop_data")).trim();
  await writeOddFiles(`${data}/odd`);
  const odd = await describeFiles(`${data}/odd`);
  const inDb = (script: string) => agent.ok("exec", "shop/db", "sh", "-c", script);
  const page = async () => (await agent.request({ port: 8088 })).text;

  await t.step("a first deployment does not start empty, even with --yes", async () => {
    const { code, err } = await shop.hypercore(["up", "--yes"]);
    assert.equal(code, 2, err);
    assert.match(
      err,
      /Docker has data of this project, in the volume shop_data.*--from-docker.*--no-from-docker/,
    );
  });

  await t.step("the move brings volumes, folders, images and host names", async () => {
    const { code, out, err } = await shop.hypercore(["up", "--from-docker", "--yes"]);
    assert.equal(code, 0, err);
    assert.match(out, /^! copies Docker's volume shop_data \(.*iB\)$/m);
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

  await t.step("a second move is refused, and a later deployment keeps the host name", async () => {
    const again = await shop.hypercore(["up", "--from-docker", "--yes"]);
    assert.match(again.err, /it is here already, and its data may be newer/);
    const { code, err } = await shop.hypercore(["up", "--force-recreate", "db"]);
    assert.equal(code, 0, err);
    assert.equal(await inDb("hostname; cat /www/index.html"), `${hostname}\n16`);
  });

  await t.step("the commands of docs/guides/moving-in.md bring new data back to Docker", async () => {
    await inDb("echo new | tee /data/new /queue/new >/uploads/new");
    const commands = commandsOf("docs/guides/moving-in.md").filter((command) =>
      !command.includes("--from-docker")
    );
    const { code, out } = await shop.terminal(["set -e", ...commands].join("\n"));
    assert.equal(code, 0, out);
    const read = "cat /data/new /queue/new /uploads/new; hostname";
    assert.equal(await docker.ok("exec", "shop-db-1", "sh", "-c", read), `new\nnew\nnew\n${hostname}\n`);
    assert.equal(await describeFiles(`${data}/odd`), odd);
    await until("Docker serves the port", async () => await page() === "built");
    const stale = await shop.hypercore(["up", "--yes"]);
    assert.match(
      stale.err,
      /may be newer than the volumes here.*"hypercore volume remove" for .*shop_data.*--from-docker/,
    );
    assert.equal(stale.code, 2);
  });
});
