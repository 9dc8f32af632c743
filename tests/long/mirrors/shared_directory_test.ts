/** Part of `make test-long NAME=mirrors`: other applications mount a covered folder, while its data leaves and returns. */
import assert from "node:assert/strict";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";
import { LiveCluster, step } from "../../e2e/support/live_cluster.ts";

const BOX = { image: "test/box:1", init: true, healthcheck: { test: "true", start_interval: "200ms" } };
const PROJECTS = {
  "sites/blog": { web: { ...BOX, volumes: ["./uploads:/data"] } },
  tools: {
    at: { ...BOX, volumes: ["../sites/blog:/m"], working_dir: "/m/uploads/2027" },
    inside: { ...BOX, volumes: ["/srv/sites/blog/uploads/2027:/m:ro"], working_dir: "/m" },
    around: { ...BOX, volumes: ["/srv/sites:/m:ro"], working_dir: "/m/blog/uploads/2027" },
  },
  player: { web: { ...BOX, volumes: ["/srv/films:/films:ro"] } },
};

Deno.test("other applications see the live files of a covered folder, or wait", async (t) => {
  await using cluster = await LiveCluster.start(3, { flags: ["--profile", "lan", "--failback-after", "2s"] });
  const [n1, n2] = cluster.agents;
  const run = async (script: string, agent = n1) => {
    const { code, out } = await agent.terminal(`set -e; cd /srv; { ${script}\n} </dev/null`);
    assert.equal(code, 0, out);
    return out;
  };
  const allSee = async (text: string) => {
    await n1.ok("exec", "blog/web", "sh", "-c", `umask 077; echo ${text} >/data/2027/${text}`);
    for (const name of Object.keys(PROJECTS.tools)) {
      const read = () => n1.cli(["exec", `tools/${name}`, "cat", text]);
      await until(`${name} sees the file`, async () => (await read()).out === `${text}\n`, 60_000);
    }
  };
  const allWait = () => {
    let screen = "";
    return until(
      () => `all services wait: ${screen}`,
      async () =>
        /^each of \S*around\S* \S*at\S* \S*inside.*is not available on this node/m.test(
          screen = await n1.ok("apps", "tools"),
        ),
      30_000,
    );
  };
  await n1.load(busyboxImage(), BOX.image);
  for (const agent of cluster.agents) {
    await agent.host.run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/srv");
    for (const [name, services] of Object.entries(PROJECTS)) {
      await run(`mkdir -p ${name}; echo '${JSON.stringify({ services })}' >${name}/compose.yaml`, agent);
    }
  }
  await run("cd sites/blog; mkdir -p uploads/2027; hypercore up --backup every=1h --yes");

  await step(t, "the plan asks once, and root elsewhere cannot give them that node's folders", async () => {
    assert.match(
      await run("cd tools; ! hypercore up"),
      /! at mounts the live files .* stays on n1[^]*"include"/,
    );
    assert.doesNotMatch(await run("cd tools; hypercore up --yes"), /outdated/);
    await allSee("first");
    assert.notEqual((await n1.cli(["exec", "tools/around", "touch", "new"])).code, 0);
    assert.doesNotMatch(await run("cd tools; hypercore up"), /mounts the live/);
    assert.match(await run("cd tools; ! hypercore up --yes", n2), /has the files of blog only on n1/);
  });

  await step(t, "a writer blocks no move of a plain volume, and loses nothing", async () => {
    await n1.ok("exec", "tools/at", "sh", "-c", "(echo open; exec sleep 1d) >log 2>&1 </dev/null &");
    // These nodes have no Docker. With a docker command in the PATH, the command would first ask to start Docker.
    assert.match(
      await run("cd sites/blog; PATH=/nonexistent; ! hypercore down --to-docker"),
      /first run "hypercore stop tools"/,
    );
    await n1.ok("move", "blog/web", "--to", "n2");
    assert.equal(await n1.ok("exec", "blog/web", "cat", "/data/2027/log"), "open\n");
    await allWait();
    await n1.ok("move", "blog/web", "--to", "n1");
    await allSee("second");
  });

  await step(t, "they follow a conversion to mirrors, and the failback after a drain", async () => {
    await run("cd sites/blog; hypercore up --copies 2 --yes");
    await allSee("third");
    await n1.cli(["node", "drain", "n1"]);
    await allWait();
    await n1.ok("node", "uncordon", "n1");
    await until(
      "the files are back",
      async () => /blog: running\n[^]* has the live files/.test(await n1.ok("apps", "blog")),
      60_000,
    );
    await allSee("fourth");
  });

  await step(t, "a node that lacks a read-only folder does not serve an empty one", async () => {
    for (const agent of [n1, n2]) await run("hypercore node allow /srv/films", agent);
    await run("mkdir films; touch films/a; cd player; hypercore up --no-in-place --yes");
    assert.match(await run("! hypercore move player/web --to n2"), /lacks the files that "n1" has/);
    await run("mkdir films; touch films/a; hypercore move player/web --to n2", n2);
  });
});
