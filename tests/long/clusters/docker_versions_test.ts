/** Part of `make test-long NAME=clusters`: a project keeps its versions on the way from a real Docker engine and back. */
import assert from "node:assert/strict";
import { DockerProject } from "../../e2e/support/docker_project.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { IS_NEWEST_DOCKER, TestDocker } from "../../support/docker.ts";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";

const MOVE = ["up", "--from-docker", "--yes"];
const BACK = ["down", "--to-docker", "--yes"];
const QUICK = 'stop_signal: SIGKILL, healthcheck: { test: "true", interval: 1s }';
const READ = ["cat", "/www/index.html"];

async function cli(project: DockerProject, args: string[], { code = 0, env = {} } = {}): Promise<string> {
  const outcome = await project.hypercore(args, { env });
  assert.equal(outcome.code, code, outcome.out + outcome.err);
  assert.doesNotMatch(outcome.err, /Docker may be/);
  return outcome.err;
}

Deno.test("a move takes the version that ran, in both directions", async (t) => {
  await using agent = await LiveAgent.start();
  await using docker = await TestDocker.start(agent.host);
  const create = (name: string, compose: string, files = {}) =>
    DockerProject.create(name, { agent, docker, files: { "compose.yaml": compose, ...files } });
  const version = (text: string) => busyboxImage({ text });
  await docker.load(version("base"), "test/base:1");

  const site = await create(
    "site",
    `services: { web: { build: ., pull_policy: "\${POLICY:-missing}", ${QUICK} } }`,
    {
      Dockerfile: "FROM test/base:1\nCOPY page /www/index.html\n",
      page: "1",
    },
  );
  const edit = (text: string) => Deno.writeTextFile(`${site.dir}/page`, text);

  await t.step("a build that never ran does not move in", async () => {
    await site.compose("up", "--detach", "--build");
    await edit("unreleased");
    await site.compose("build");
    if (IS_NEWEST_DOCKER) {
      assert.match(
        await cli(site, MOVE, { code: 2 }),
        /no longer has the image of site-web-1\n.*--yes does not confirm a change of image version/,
      );
      assert.deepEqual(await site.containers(), ["web running no"]);
      // From the cache, this builds the same version under a new id.
      await edit("1");
      await site.compose("build");
    }
    await cli(site, MOVE);
    assert.equal(await agent.ok("exec", "site/web", ...READ), "1");
    await assert.rejects(site.compose("start"), /network/);
  });

  await t.step("a later build returns, also to the container that Docker has kept", async () => {
    await edit("2");
    await cli(site, ["up", "--build", "--yes"]);
    await edit("unreleased");
    await docker.ok("image", "prune", "--all", "--force");
    await cli(site, BACK, { env: { POLICY: "build" } });
    await site.compose("up", "--detach", "--no-recreate");
    assert.equal(await site.compose("exec", "web", ...READ), "2");
  });

  await t.step("down, build and up update a project that has moved in with real paths", async () => {
    await docker.load(version("base"), "test/base:1");
    const notes = await create(
      "notes",
      `services: { web: { build: ., image: test/notes, ${QUICK}, volumes: ["./data:/data"] } }`,
      { Dockerfile: "FROM test/base:1\nCOPY page /www/index.html\n", page: "first" },
    );
    await notes.compose("up", "--detach", "--build");
    await cli(notes, MOVE);
    await Deno.writeTextFile(`${notes.dir}/page`, "second");
    for (const command of ["down", "build", "up"]) await cli(notes, [command]);
    assert.equal(await agent.ok("exec", "notes/web", ...READ), "second");
  });

  const db = `{ image: "test/db:\${TAG:-stable}", ${QUICK}, volumes: ["data:/data"] }`;
  const shop = await create("shop", `services: { db: ${db}, old: ${db} }\nvolumes: { data: }`);

  await t.step("services keep their versions of one tag, and another tag needs an answer", async () => {
    await docker.load(version("15"), "test/db:stable");
    await shop.compose("up", "--detach", "old");
    await docker.load(version("16"), "test/db:stable");
    await shop.compose("up", "--detach", "db");
    assert.match(
      await cli(shop, MOVE, { code: 2, env: { TAG: "next" } }),
      /it ran test\/db:stable, but .* specify test\/db:next/,
    );
    await cli(shop, MOVE);
    assert.equal(await agent.ok("exec", "shop/old", ...READ), "15");
    assert.equal(await agent.ok("exec", "shop/db", ...READ), "16");
  });

  await t.step("the way back asks where Docker cannot get the version", async () => {
    assert.match(await cli(shop, BACK, { code: 2 }), /another service ran another version/);
    await agent.load(version("17"), "test/db:stable");
    await cli(shop, ["up", "--yes"]);
    const { out } = await shop.terminal(`export TAG=next; hypercore ${BACK.join(" ")}`, [{
      after: /Allow the items/,
      type: "n\r",
    }]);
    assert.match(out, /files specify test\/db:next[^]*nothing was changed/);
    const other = await create("other", `services: { db: ${db} }\nvolumes: { data: }`);
    await other.compose("create");
    assert.match(await cli(shop, BACK, { code: 2 }), /which Docker's container other-db-1/);
    await other.compose("down");
  });

  await t.step("an update returns also after down, and a repetition undoes no later one", async () => {
    await cli(shop, ["down"]);
    await cli(shop, BACK);
    await shop.compose("up", "--detach");
    assert.equal(await shop.compose("exec", "db", ...READ), "17");
    await shop.compose("stop");
    await docker.load(version("18"), "test/db:stable");
    await cli(shop, BACK);
    await shop.compose("up", "--detach");
    assert.equal(await shop.compose("exec", "db", ...READ), "18");
  });

  const wiki = await create(
    "wiki",
    `services: { db: { image: test/wiki, restart: always, ${QUICK}, volumes: ["./data:/data"] } }`,
  );

  await t.step("down does not let an old version open real paths", async () => {
    await docker.load(version("old"), "test/wiki:latest");
    await wiki.compose("up", "--detach");
    await cli(wiki, MOVE);
    await agent.load(version("new"), "test/wiki:latest");
    await cli(wiki, ["up", "--yes"]);
    for (const args of [["down"], ["down", "--volumes"]]) {
      assert.match(await cli(wiki, args), /stays blocked .* another version of db/);
    }
    await assert.rejects(wiki.compose("up", "--detach"), /network|already in use/);
  });

  await t.step("the way back asks if nobody has the image that ran", async () => {
    await agent.ok("image", "rm", "test/wiki:latest");
    assert.match(
      await cli(wiki, BACK, { code: 2 }),
      /--yes does not confirm a change of image version; first deploy a version that/,
    );
    await agent.load(version("new"), "test/wiki:latest");
  });

  await t.step("after a late error of the way back, Docker starts once the cause is gone", async () => {
    await cli(wiki, ["up", "--yes"]);
    const broken = `${agent.dir}/docker`;
    const script = `#!/bin/sh\n[ "$1" != update ] && exec ${docker.program} "$@"\n`;
    await Deno.writeTextFile(broken, script, { mode: 0o755 });
    const env = { PATH: `${agent.dir}:${wiki.env.PATH}` };
    assert.match(await cli(wiki, BACK, { code: 1, env }), /continues in the background/);
    await Deno.remove(broken);
    await until("Docker runs it", async () => (await wiki.containers()).includes("db running always"));
    assert.equal(await wiki.compose("exec", "db", ...READ), "new");
  });

  await t.step("the way back frees a project that down has left blocked", async () => {
    await cli(wiki, MOVE);
    await agent.load(version("newer"), "test/wiki:latest");
    await cli(wiki, ["up", "--yes"]);
    await cli(wiki, ["down"]);
    await cli(wiki, BACK);
    await wiki.compose("up", "--detach");
    assert.equal(await wiki.compose("exec", "db", ...READ), "newer");
  });

  await t.step("after an update in Docker, up does not return to the cluster's version", async () => {
    await docker.load(version("newest"), "test/wiki:latest");
    await wiki.compose("down");
    assert.match(await cli(wiki, ["up", "--yes"], { code: 2 }), /Docker has a different version of db/);
    await wiki.compose("create");
    await cli(wiki, MOVE);
    assert.equal(await agent.ok("exec", "wiki/db", ...READ), "newest");
  });
});
