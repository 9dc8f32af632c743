/** Part of `make test-long NAME=clusters`: a real Docker engine and an application never write the same real path. */
import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { planDockerBlock } from "../../../cli/commands/migration/coexistence/writers.ts";
import { checkDockerBlocks } from "../../../cli/commands/install/docker_blocks.ts";
import type { Io } from "../../../cli/io.ts";
import { ApplicationSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { DockerProject } from "../../e2e/support/docker_project.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { step } from "../../e2e/support/live_cluster.ts";
import { BASE_IMAGE } from "../../faults/confirmed_writes.ts";
import { TestDocker } from "../../support/docker.ts";
import { fake } from "../../support/fake.ts";
import { busyboxImage } from "../../support/images.ts";

const UP = ["up", "--detach", "--yes"];
const COMPOSE = `services:
  db: { image: "${BASE_IMAGE}", restart: always, stop_signal: SIGKILL, volumes: ["./data:/data"] }`;

Deno.test("Docker and an application take turns with a plain project", async (t) => {
  await using agent = await LiveAgent.start();
  await using docker = await TestDocker.start(agent.host);
  await docker.load(busyboxImage(), BASE_IMAGE);
  await docker.ok("tag", BASE_IMAGE, "manager");
  // The containerd image store knows an image only by its manifest, so both must have the same.
  await docker.ok("save", `--output=${agent.dir}/image.tar`, BASE_IMAGE);
  await agent.ok("image", "load", `${agent.dir}/image.tar`);
  const shop = await DockerProject.create("stacks/shop", {
    agent,
    docker,
    files: { "compose.yaml": COMPOSE },
  });
  const cli = async (args: string[], expected = 0) => {
    const { code, out, err } = await shop.hypercore(args);
    assert.equal(code, expected, out + err);
    assert.doesNotMatch(err, /Docker may be/);
    return err;
  };
  const assertBlocked = async (...habits: string[]) => {
    for (const habit of habits) await assert.rejects(shop.compose(...habit.split(" ")), habit);
    assert.equal(await docker.ok("ps", "--quiet"), "");
  };

  await step(t, "up and run are refused while Docker writes", async () => {
    await shop.compose("up", "--detach");
    for (
      const args of [UP, [...UP, "--no-from-docker"], [...UP, "-p", "other"], ["run", "--rm", "db", "true"]]
    ) {
      assert.match(
        await cli(args, args[0] === "run" ? 125 : 1),
        /shop-db-1 writes \S+\/data, .*docker compose stop/,
      );
    }
    assert.deepEqual(await agent.list(), []);
  });

  await step(t, "so is up while the engine does not answer", async () => {
    const root = (await docker.ok("info", "--format={{.DockerRootDir}}")).trim();
    const start = fake<Parameters<typeof planDockerBlock>[0]>({
      project: {
        folder: shop.dir,
        application: create(ApplicationSchema, {
          name: "shop",
          services: [{ template: { mounts: [{ type: "bind", source: `${shop.dir}/data` }] } }],
        }),
      },
      known: { isDeployed: false },
      io: {
        environment: () => ({ ...shop.env, DOCKER_HOST: `unix://${agent.dir}/absent.sock` }),
        readTextFile: () => JSON.stringify({ "data-root": root }),
      },
    });
    await assert.rejects(planDockerBlock(start), /does not respond, and its container shop-db-1 can write/);
    const { err } = await shop.hypercore(UP, { env: { DOCKER_TLS: "1" } });
    assert.match(err, /Docker cannot tell which files its containers use/);
  });

  await step(t, "Docker cannot start the project from up until down", async () => {
    await shop.compose("stop");
    await cli(UP);
    await assertBlocked("start", "up --detach", "run --rm --detach db");
    await cli(["stop"]);
    await assertBlocked("up --detach");
    await cli(["down"]);
    await shop.compose("up", "--detach");
    assert.deepEqual(await shop.containers(), ["db running always"]);
    await cli([...UP, "--from-docker"]);
    await assertBlocked("start", "up --detach");
    await cli(["down"]);
    await shop.compose("down");
  });

  await step(
    t,
    "a refused first deploy leaves no barrier, and one without containers outlasts a prune",
    async () => {
      await agent.ok("node", "cordon", "n1");
      await cli(UP, 1);
      await shop.compose("run", "--rm", "db", "true");
      await agent.ok("node", "uncordon", "n1");
      await cli(UP);
      await docker.ok("system", "prune", "--force");
      await assertBlocked("up --detach");
    },
  );

  await step(t, "a container may manage the folder around it, but not return to its data", async () => {
    await docker.ok("run", "--detach", `--volume=${agent.dir}/stacks:/stacks`, "manager");
    await docker.ok(
      "create",
      "--name=stray",
      "--restart=always",
      `--volume=${shop.dir}/data:/data`,
      "manager",
    );
    assert.match(await cli(UP, 1), /docker update --restart=no stray/);
    await docker.ok("update", "--restart=no", "stray");
    await cli(UP);
  });

  const withVolume = (name: string, settings = "") =>
    DockerProject.create(name, {
      agent,
      docker,
      files: {
        "compose.yaml":
          `services: { db: { image: manager, stop_signal: SIGKILL, volumes: ["data:/data", /cache], ${settings} } }
volumes: { data: }`,
      },
    });
  const succeeds = async (project: DockerProject, ...args: string[]) => {
    const { code, err } = await project.hypercore(args);
    assert.equal(code, 0, err);
    return err;
  };

  await step(t, "a project with only volumes is blocked while the cluster has them", async () => {
    const blog = await withVolume("blog", "network_mode: none");
    await blog.compose("create");
    await blog.compose("down");
    await succeeds(blog, ...UP, "--from-docker");
    await assert.rejects(blog.compose("up", "--detach"), /already in use/);
    await docker.ok("container", "prune", "--force");
    await succeeds(blog, ...UP);
    assert.match(await succeeds(blog, "down"), /blog stays blocked in Docker/);
    await blog.compose("down");
    await assert.rejects(blog.compose("up", "--detach"), /already in use/);
    await succeeds(blog, "down", "--volumes");
    await blog.compose("up", "--detach");
  });

  await step(t, "uninstall refuses to leave a barrier, or tells how Docker lifts it", async () => {
    await cli(["down"]);
    const wiki = await withVolume("wiki");
    await wiki.compose("up", "--detach");
    await wiki.compose("exec", "db", "touch", "/data/page", "/cache/page");
    await docker.ok("create", "--name=wiki-db-1-moved", "manager");
    const moved = await wiki.hypercore([...UP, "--from-docker"]);
    assert.match(moved.err, /already in use[^]*Cannot block "wiki" in Docker/);
    assert.equal(moved.code, 1);
    await docker.ok("rm", "wiki-db-1-moved");
    assert.doesNotMatch(await succeeds(wiki, ...UP), /Docker may be/);
    await assert.rejects(wiki.compose("up", "--detach"), /network|already in use/);
    const printed: string[] = [];
    const io = fake<Io>({
      environment: () => wiki.env,
      err: (text) => Promise.resolve(void printed.push(String(text))),
    });
    await assert.rejects(checkDockerBlocks({}, io), /could no longer start wiki; .*--to-docker/);
    await checkDockerBlocks({ force: true }, io);
    const { code, out } = await wiki.terminal(printed.join("").match(/^ +docker .*/gm)!.join(" &&\n"));
    assert.equal(code, 0, out);
    await wiki.compose("exec", "db", "cat", "/data/page", "/cache/page");
    await checkDockerBlocks({}, io);
  });
});
