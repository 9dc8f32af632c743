/** Part of `make test-long NAME=recovery`: failover and recovery after a private registry has deleted the digests. */
import assert from "node:assert/strict";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { listOn, LiveCluster, step } from "../../e2e/support/live_cluster.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { startTarget } from "../../support/offsite_targets.ts";
import { startRegistry } from "../../support/registry.ts";
import { until } from "../../support/until.ts";

/** Long enough for a failover or a recovery on a busy machine, in milliseconds. */
const LONG_MS = 300_000;
const REGISTRY = `${TestLan.address(3)}:5000`;
const FLAGS = ["--insecure-registry", REGISTRY];
const AUTH = { user: "team", password: "s3cret" };
/** The repositories of the application "shop", of the application "blog", and of a standalone workload. */
const NAMES = ["shop", "blog", "solo"];
const [OLD, NEW] = ["old", "new"].map((age) =>
  Object.fromEntries(NAMES.map((name) => [name, busyboxImage({ text: `${age} ${name}` })]))
);

async function succeed(agent: LiveAgent, args: string[], stdin?: string): Promise<string> {
  const { code, out, err } = await agent.cli(args, { stdin, deadlineMs: LONG_MS });
  assert.equal(code, 0, err + out);
  return out;
}

async function hasImage(agent: LiveAgent, name: string): Promise<boolean> {
  return (await agent.ok("image", "list", "--json")).includes(OLD[name].manifest.digest);
}

function pageOf(agent: LiveAgent, workload: string): Promise<string> {
  return agent.ok("exec", workload, "cat", "/www/index.html");
}

Deno.test("failover and recovery do not depend on a registry's memory", async (t) => {
  await using registry = await startRegistry({ auth: AUTH });
  await using target = await startTarget("folder");
  await using cluster = await LiveCluster.start(3, { spareHosts: 3, flags: FLAGS });
  const [n1, n2, n3] = cluster.agents;
  await using _served = await registry.serveOn(cluster.lan.hosts[3], REGISTRY);
  const keyFile = `${n1.dir}/recovery.key`;

  await step(t, "each image gets one spare, and check names a missing one", async () => {
    for (const name of NAMES) await registry.push(OLD[name], `team/${name}:1`);
    await succeed(n1, ["login", REGISTRY, "--username", AUTH.user, "--password-stdin"], AUTH.password);
    for (const node of ["n2", "n3"]) await n1.ok("node", "cordon", node);
    await n1.spawn(
      "--image",
      `${REGISTRY}/team/solo:1`,
      "--mem",
      "64",
      "--name",
      "solo",
      "--restart",
      "always",
    );
    for (const name of ["shop", "blog"]) {
      const file = `${n1.dir}/${name}.yaml`;
      const web = { image: `${REGISTRY}/team/${name}:1`, restart: "always", mem_limit: "64m" };
      await Deno.writeTextFile(file, JSON.stringify({ name, services: { web } }));
      await succeed(n1, ["deploy", "--yes", "-f", file]);
    }
    for (const node of ["n2", "n3"]) await n1.ok("node", "uncordon", node);
    await cluster.until("check finds all spares", async () => {
      const { out } = await n1.cli(["check", "--all"]);
      return /restart automatically/.test(out) && !/spare/.test(out);
    });
    for (const name of NAMES) {
      const keepers = (await Promise.all([n2, n3].map((agent) => hasImage(agent, name)))).filter(Boolean);
      assert.equal(keepers.length, 1, `spares of ${name}`);
    }
    const keeper = await hasImage(n2, "blog") ? n2 : n3;
    await keeper.ok("image", "remove", `${REGISTRY}/team/blog@${OLD.blog.manifest.digest}`);
    const { out } = await n1.cli(["check", "blog"]);
    assert.match(out.replaceAll(/\s+/g, " "), /no other node has a spare of its image \S+team\/blog:1/);
  });

  await step(t, "the registry deletes two digests when their tags are overwritten", async () => {
    await Deno.writeTextFile(keyFile, await succeed(n1, ["backup", "offsite", "set", target.url]));
    await succeed(n1, ["backup", "offsite", "backup"]);
    for (const name of NAMES) await registry.push(NEW[name], `team/${name}:1`);
    for (const name of ["shop", "solo"]) await registry.delete(OLD[name], `team/${name}`);
  });

  await step(t, "a node without the image takes over, and copies it from the spare", async () => {
    const [keeper, heir] = await hasImage(n2, "shop") ? [n2, n3] : [n3, n2];
    await keeper.ok("node", "cordon", keeper.name);
    await n1.killMachine();
    await cluster.lan.cut([0], [1, 2, 3, 4, 5]);
    const isMoved = async () =>
      (await listOn(heir)).filter(({ node, status }) => node === heir.name && status === "running").length ===
      3;
    await until("all workloads have failed over", isMoved, LONG_MS);
    assert.deepEqual([await pageOf(heir, "shop/web"), await pageOf(heir, "solo")], ["old shop", "old solo"]);
    await cluster.until("the other node has a spare of each image again", async () => {
      return !(await Promise.all(NAMES.map((name) => hasImage(keeper, name)))).includes(false);
    });
  });

  for (const agent of [n2, n3]) await agent.killMachine();
  const recover = ["backup", "recover", target.url, "--key-file", keyFile];

  await step(t, "if the digests are kept, the advised command starts the application", async () => {
    await using drill = await LiveAgent.start({ host: cluster.lan.hosts[5], name: "drill", flags: FLAGS });
    const args = [...recover, "--read-only", "--yes", "--missing-images", "keep"];
    const { code, out, err } = await drill.cli(args, { deadlineMs: LONG_MS });
    assert.equal(code, 1, err);
    assert.match(out, /^blog runs$/m);
    assert.doesNotMatch(err, /rollback/);
    const [, advice] = /application "shop".*"hypercore (update [^"]+)"/.exec(err) ?? assert.fail(err);
    await succeed(drill, advice.split(" "));
    assert.equal(await pageOf(drill, "shop/web"), "new shop");
  });

  await using fresh = await LiveAgent.start({ host: cluster.lan.hosts[4], name: "fresh", flags: FLAGS });

  await step(t, "without a terminal, recover offers the current images and starts the rest", async () => {
    const { code, out, err } = await fresh.cli([...recover, "--json"], { deadlineMs: LONG_MS });
    assert.equal(code, 1, err);
    assert.match(err, /^! shop\/web: the registry no longer has[^]*--missing-images current/m);
    const { needsDecision, missingImages } = JSON.parse(out);
    assert.equal(needsDecision, true);
    assert.deepEqual(
      missingImages.map(({ workload, currentDigest }: Record<string, string>) => [workload, currentDigest]),
      [["shop/web", NEW.shop.manifest.digest], ["solo", NEW.solo.manifest.digest]],
    );
    await until("blog runs", async () => (await listOn(fresh)).some(({ status }) => status === "running"));
    assert.equal((await listOn(fresh)).length, 1);
    assert.equal(await pageOf(fresh, "blog/web"), "old blog");
  });

  await step(t, "on a terminal, recover asks, and then starts the current images", async () => {
    const { code, out } = await fresh.terminal(`hypercore ${recover.join(" ")}`, [
      { after: /Start the current images\? \[y\/N\]/, type: "y\n" },
    ]);
    assert.equal(code, 0, out);
    assert.match(out, /^shop runs[^]*^warning: "shop\/web" has the current image/m);
    const pages = await Promise.all(["shop/web", "solo", "blog/web"].map((name) => pageOf(fresh, name)));
    assert.deepEqual(pages, ["new shop", "new solo", "old blog"]);
    assert.match((await fresh.cli(["backup", "offsite", "status"])).out, RegExp(target.url));
  });
});
