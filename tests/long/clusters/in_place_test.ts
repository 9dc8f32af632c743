/** Part of `make test-long NAME=clusters`: how `up` begins, uses and ends folders in place, on three real agents. */
import assert from "node:assert/strict";
import { stripVTControlCharacters } from "node:util";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { LiveCluster, step } from "../../e2e/support/live_cluster.ts";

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
      - /srv/uploads:/uploads
      - /srv/theme:/theme:ro`;
const FILES = "conf/site data/inner/rows state /srv/uploads/a /srv/theme/a";
const UNCHANGED = /^= web +keep/m;

/** Runs a script that must succeed in a node's /srv/shop. Returns its output. */
async function run(agent: LiveAgent, script: string): Promise<string> {
  const { code, out } = await agent.terminal(`set -e; cd /srv/shop; { ${script}\n} </dev/null`);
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
    await run(
      agent,
      `mkdir -p conf data/inner settings; touch settings/env; echo first | tee conf/site state; echo '${COMPOSE}' >compose.yaml`,
    );
  }
  await run(n1, `mkdir /srv/uploads /srv/theme; echo first | tee ${FILES}`);
  const inWeb = (script: string) => n1.ok("exec", "shop/web", "sh", "-c", script);

  await step(t, "a refused question and a failed rollout leave plain folders", async () => {
    assert.match(await run(n1, "! hypercore up --in-place"), /tokens can write there.*"rm -r"[^]*"rsync -x"/);
    await run(
      n1,
      `sed 's|init: true|command: /missing|; /srv/d' compose.yaml >bad.yaml; mkdir ../bad; cp -r . ../bad
      cd ../bad; if hypercore up -f bad.yaml --in-place --yes; then exit 1; fi; hypercore down bad; rm -r ../bad`,
    );
    assert.equal(await run(n1, `find ${n1.dataDir}/places -name '*.json'`), "");
  });

  await step(t, "a conversion by root puts all folders in place, and names a shell in one", async () => {
    const out = await run(n1, "(cd data; exec sleep 1d) & hypercore up --copies 2 --yes; kill $!");
    assert.equal(out.match(/ has the live files/g)?.length, 5, out);
    assert.match(out, /does not keep the live files at \S+settings: deployments read/);
    assert.match(out, /data is still used by sleep/);
    await run(n1, "echo edited | tee conf/extra absent/a data/inner/rows /srv/uploads/a /srv/theme/a");
    assert.equal(
      await inWeb("cat /conf/extra /absent/a /inner/rows /uploads/a /theme/a"),
      "edited\n".repeat(5),
    );
  });

  await step(t, "check says that a single file is stale once a service has written it", async () => {
    assert.doesNotMatch((await n1.cli(["check", "shop"])).out, /is stale/);
    await inWeb("echo written >/state");
    assert.match((await n1.cli(["check", "shop"])).out, /\.\/state is stale/);
  });

  await step(t, "the home and a clone deploy the same, and the clone sends no edits", async () => {
    assert.match(await run(n1, "hypercore up"), UNCHANGED);
    const out = await run(n2, "echo cloned >conf/site; hypercore up");
    assert.match(out, UNCHANGED);
    assert.match(out, /conf is not sent/);
    assert.equal(await run(n1, "cat conf/site conf/extra data/inner/rows"), "first\nedited\nedited\n");
  });

  await step(t, "a deploy is refused while its paths lead to other files", async () => {
    const up = "mkdir -p conf settings; touch settings/env; cp ../compose.yaml .; ! hypercore up --yes";
    assert.match(
      await run(n1, `cp compose.yaml ..; cd ..; mv shop old; mkdir shop; cd shop; ${up}`),
      /no longer leads to its live files, because they were renamed to .srv.old/,
    );
    await run(n1, "cd ..; rm -r shop; mv old shop; mount -t tmpfs tmpfs shop");
    assert.match(await run(n1, up), /because a file system was mounted over it/);
    assert.match(await run(n1, "cd ..; umount --lazy shop; cd shop; hypercore up"), UNCHANGED);
  });

  await step(t, "a folder that is added to the file follows", async () => {
    for (const agent of [n1, n2]) await run(agent, "echo '      - ./later:/later' >>compose.yaml");
    const out = await run(n1, "mkdir later; touch later/a; hypercore up --yes; echo later >later/a");
    assert.doesNotMatch(out, /changed after/);
    assert.equal(await inWeb("cat /later/a"), "later\n");
  });

  await step(t, "while the data is away, the commands work at home, and --in-place fetches it", async () => {
    await n1.ok("move", "shop/web", "--to", "n2");
    await until("the path fails", async () => /not connected/.test(await run(n1, "ls data || true")));
    assert.match(await run(n1, "hypercore up; hypercore ps; hypercore up --dry-run"), UNCHANGED);
    assert.match(await run(n1, "hypercore run --rm web cat /inner/rows"), /^edited$/m);
    assert.doesNotMatch(await run(n1, "hypercore restart"), /cannot tell/);
    assert.match(await run(n1, "hypercore up --in-place; cat data/inner/rows"), /^edited$/m);
  });

  await step(t, "another node becomes the home, and the first clears its paths", async () => {
    assert.match(await run(n2, "hypercore up --in-place --yes; cat /srv/uploads/a"), /^edited$/m);
    await run(n1, "hypercore up --no-in-place --yes; mkdir data conf /srv/uploads");
    assert.equal(await run(n2, "cat data/inner/rows"), "edited\n");
  });

  await step(t, "--no-in-place keeps the data, and leaves only the read-only folders", async () => {
    await run(n2, "hypercore up --no-in-place --yes; test ! -e data; echo plain >conf/site; hypercore up");
    assert.equal(await inWeb("cat /conf/site /conf/extra /inner/rows"), "plain\nedited\nedited\n");
  });

  await step(t, "a second --in-place sends the edits first, and hides none", async () => {
    assert.match(
      await run(n2, "echo mine >conf/extra; ! hypercore up --in-place --yes"),
      /would hide your edits/,
    );
    await n1.ok("restart", "shop/web");
    await inWeb("chmod u+s /inner/rows");
    await run(n2, "hypercore up --in-place --yes --overwrite conf; test ! -u data/inner/rows");
    await inWeb("! chmod u+s /inner/rows");
    assert.equal(await run(n2, "cat conf/site conf/extra data/inner/rows"), "plain\nmine\nedited\n");
  });

  await step(t, "a rollback to a revision with a sent copy keeps the folder in place", async () => {
    await run(
      n2,
      `${
        project("wiki", "./conf:/conf:ro")
      }; mkdir conf; echo sent >conf/a; hypercore up; VERSION=2 hypercore up --in-place --yes`,
    );
    assert.match(
      await run(n2, "hypercore rollback wiki; echo live >../wiki/conf/a"),
      /keeps its folder in place/,
    );
    assert.equal(await n2.ok("exec", "wiki/web", "sh", "-c", "echo $VERSION; cat /conf/a"), "1\nlive\n");
  });

  await step(t, "new folders begin at home, although other nodes have more room", async () => {
    for (const [name, source] of [["near", "./absent"], ["far", "/srv/absent"]]) {
      const out = await run(
        n2,
        `${project(name, `${source}:/data`)}; hypercore up --in-place --backup every=1h --yes`,
      );
      assert.match(out, /absent has the live files/);
      assert.doesNotMatch(out, /waiting for the data/);
    }
  });

  await step(t, "a rollout that outlasts ctrl-c still gets its folders in place", async () => {
    await n2.terminal(
      `${project("slow", "./data:/data")}; CHECK='test -e /data/go' hypercore up --in-place --yes`,
      [
        { after: /starting on n2/, type: "\x03" },
      ],
    );
    await until("it runs", async () => (await n2.cli(["exec", "slow/web", "touch", "/data/go"])).code === 0);
    await until("the path is live", async () => await run(n2, "ls ../slow/data || true") === "go\n");
  });

  await step(t, "an earlier reader is refused first, and shares the folder afterwards", async () => {
    const [reader, owner] = [project("reader", "/srv/both:/data:ro"), project("owner", "/srv/both:/data")];
    const convert = "hypercore up --copies 2 --yes";
    await run(n2, `mkdir /srv/both; touch /srv/both/a; ${reader}; hypercore up --yes`);
    assert.match(await run(n2, `${owner}; ! ${convert}`), /deploy it again afterwards/);
    await run(
      n2,
      `hypercore down reader; ${owner}; ${convert}; ${reader}; hypercore up --yes; echo new >/srv/both/a`,
    );
    assert.equal(await n2.ok("exec", "reader/web", "cat", "/data/a"), "new\n");
  });
});
