/** Part of `make test-long NAME=clusters`: how folders are covered, used and released, on three real agents. */
import assert from "node:assert/strict";
import { stripVTControlCharacters } from "node:util";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster, step } from "../../e2e/support/live_cluster.ts";
import { FAILS, OpenShell } from "../../../runtime/managed_directories/testing.ts";
import { HIDE_DOCKER } from "./hide_docker.ts";

const COMPOSE = `
services:
  web:
    image: test/box:1
    init: true
    healthcheck: { test: "true", start_interval: 200ms }
    env_file: settings/env
    volumes:
      - ./conf:/conf:ro
      - ./conf/site:/site.conf:ro
      - ./data:/data
      - ./data/inner:/inner
      - ./absent:/absent
      - ./settings:/settings:ro
      - ./state:/state
      - /srv/uploads:/uploads`;
const FILES = "conf/site data/inner/rows state /srv/uploads/a";
const UNCHANGED = /^= web +keep/m;

/** Runs a script that must succeed in a folder of a node. Returns its output. */
async function run(agent: LiveAgent, script: string, directory = "/srv/shop"): Promise<string> {
  const { code, out } = await agent.terminal(`set -e; cd ${directory}; { ${script}\n} </dev/null`);
  assert.equal(code, 0, out);
  return stripVTControlCharacters(out).replaceAll("\r", "");
}

/** Returns a script that writes a project with one mount, and enters it. */
function project(name: string, mount: string): string {
  const healthcheck = { test: "${CHECK:-true}", start_interval: "200ms", start_period: "5m" };
  const web = {
    image: "test/box:1",
    init: true,
    healthcheck,
    environment: ["VERSION=${VERSION:-1}"],
    volumes: [mount],
  };
  return `mkdir -p /srv/${name}; cd /srv/${name}; echo '${
    JSON.stringify({ services: { web } })
  }' >compose.yaml`;
}

Deno.test("the folders of an application stay where they were", async (t) => {
  await using cluster = await LiveCluster.start(3, { flags: ["--profile", "lan"] });
  const [n1, n2] = cluster.agents;
  await n1.load(busyboxImage(), "test/box:1");
  for (const agent of cluster.agents) {
    await agent.host.run("sh", "-c", "mount -t tmpfs -o mode=755 tmpfs /srv && mkdir /srv/shop");
    await agent.host.run("bash", "-ec", HIDE_DOCKER);
  }
  await run(
    n1,
    `mkdir -p conf data/inner settings /srv/uploads; touch settings/env; echo first | tee ${FILES}
    echo '${COMPOSE}' >compose.yaml; chown 33:34 .; chmod 2750 .`,
  );
  await using user = new OpenShell((options) => n1.host.spawn("bash", [], options));
  const inWeb = (script: string) => n1.ok("exec", "shop/web", "sh", "-c", script);

  await step(t, "a refused question leaves plain folders", async () => {
    assert.match(await run(n1, "! hypercore up --copies 2"), /"rsync -x"/);
    assert.equal(await run(n1, `find ${n1.dataDir} -path '*/covers/*.json'`), "");
  });

  await step(t, "a covered project looks as before, and a shell in it must enter it anew", async () => {
    await user.run("cd /srv/shop/data/inner");
    assert.match(await run(n1, "hypercore up --copies 2 --yes"), /"cd \." [^\n]*\n$/);
    assert.match(await user.run("cat rows"), /No such file/);
    assert.equal(await user.run("cd .; cat rows"), "first");
    assert.equal(
      await run(n1, "echo $(stat -c '%u:%g %a' .; ls -A)"),
      "33:34 2750 absent compose.yaml conf data settings state\n",
    );
    await run(n1, "echo edited | tee conf/extra absent/a data/inner/rows state /srv/uploads/a");
    assert.equal(
      await inWeb("cat /conf/extra /absent/a /inner/rows /state /uploads/a"),
      "edited\n".repeat(5),
    );
  });

  await step(t, "a deploy is refused while its paths lead to other files", async () => {
    await run(n1, "mount -t tmpfs -o mode=755 tmpfs /srv/shop; cp -r compose.yaml settings /srv/shop");
    assert.match(await run(n1, "! hypercore up --yes"), /no longer shows the application's live files/);
    await until(
      "other nodes know it",
      async () => /shop on n1 is unavailable/.test(await n2.ok("apps", "shop")),
      30_000,
    );
    assert.match(await run(n1, "cd ..; umount --lazy shop; cd shop; hypercore up"), UNCHANGED);
  });

  await step(t, "a folder that is added to the file follows", async () => {
    await run(n1, "echo '      - ./later:/later' >>compose.yaml; hypercore up --yes; echo later >later/a");
    assert.equal(await inWeb("cat /later/a"), "later\n");
  });

  await step(t, "while the project is away, commands say where it is, or go by its name", async () => {
    await n1.ok("move", "shop/web", "--to", "n2");
    await until("the path fails", async () => FAILS.test(await user.run("ls /srv/shop")));
    const hypercore = "hypercore -f /srv/shop/compose.yaml";
    assert.match(await run(n1, `! ${hypercore} up`, "/"), /its files are on n2 after a move/);
    assert.match(await run(n1, `${hypercore} exec web cat /inner/rows`, "/"), /^edited$/m);
    await n1.ok("move", "shop/web", "--to", "n1");
    await until("the path is live", async () => await user.run("cd .; cat rows") === "edited");
  });

  await step(t, "another node becomes the home, and the first releases its paths", async () => {
    await run(n2, "rmdir shop; hypercore checkout shop /srv/shop", "/srv");
    await until("the path fails", async () => FAILS.test(await user.run("ls /srv/shop")));
    assert.match(
      await run(n1, "! hypercore -f shop/compose.yaml up", "/srv"),
      /no longer the project directory/,
    );
    await run(n1, "hypercore volume remove ./shop ./uploads; mkdir shop uploads", "/srv");
    assert.equal(await run(n2, "cat data/inner/rows /srv/uploads/a"), "edited\nedited\n");
  });

  await step(t, "the way back leaves plain folders, which can be deployed again", async () => {
    await run(
      n2,
      "hypercore down --to-docker --yes --grant folder:/srv/uploads:rw; " +
        "cd .; hypercore up --yes --grant folder:/srv/uploads:rw; " +
        "echo plain >conf/site; ! mountpoint .",
    );
    assert.equal(await inWeb("cat /conf/site /uploads/a /inner/rows"), "plain\nedited\nedited\n");
  });

  await step(t, "a rollback to a plain revision keeps the folder covered", async () => {
    await run(
      n2,
      `${project("wiki", "./conf:/conf")}; hypercore up; VERSION=2 hypercore up --copies 2 --yes`,
    );
    await run(n2, "hypercore rollback wiki; echo live >../wiki/conf/a");
    assert.equal(await n2.ok("exec", "wiki/web", "sh", "-c", "echo $VERSION; cat /conf/a"), "1\nlive\n");
    await run(n2, "hypercore down wiki; rm -r ../wiki/*; hypercore volume remove ../wiki; rmdir ../wiki");
  });

  await step(t, "new folders begin at home, although other nodes have more room", async () => {
    for (const [name, source] of [["near", "./absent"], ["far", "/srv/absent"]]) {
      const out = await run(n2, `${project(name, `${source}:/data`)}; hypercore up --backup every=1h --yes`);
      assert.match(out, /(near|absent) is now a managed directory/);
      assert.doesNotMatch(out, /waiting for the data/);
    }
  });

  await step(t, "a rollout that outlasts ctrl-c still gets its folder covered", async () => {
    await n2.terminal(
      `${project("slow", "./data:/data")}; CHECK='test -e /data/go' hypercore up --backup every=1h --yes`,
      [
        { after: /starting on n2/, type: "\x03" },
      ],
    );
    await until("it runs", async () => (await n2.cli(["exec", "slow/web", "touch", "/data/go"])).code === 0);
    await until("the path is live", async () => await run(n2, "ls ../slow/data || true") === "go\n");
  });

  await step(t, "an earlier reader keeps a folder plain, and a later one shares it", async () => {
    const [reader, owner] = [project("reader", "/srv/both:/data:ro"), project("owner", "/srv/both:/data")];
    const convert = "hypercore up --copies 2 --yes";
    await run(n2, `mkdir /srv/both; touch /srv/both/a; ${reader}; hypercore up --yes`);
    assert.match(await run(n2, `${owner}; ${convert}`), /without mirror or backup: reader.web uses it too/);
    await run(
      n2,
      `hypercore down reader; ${owner}; ${convert}; ${reader}; hypercore up --yes; echo new >/srv/both/a`,
    );
    assert.equal(await n2.ok("exec", "reader/web", "cat", "/data/a"), "new\n");
  });
});
