/**
 * `make test-long NAME=updates/from_0_4_0`: stores data with the real release 0.4.0, and checks what docs/guides/maintenance.md says
 * about it. A rolling upgrade is refused, and everything opens after all agents are upgraded at once. It needs git's history.
 * The test prints what the commands have printed.
 *
 * @module
 */
import assert from "node:assert/strict";
import { readDataFormat } from "../../../agent/node/data_format.ts";
import { removeAll } from "../../../runtime/lib/files.ts";
import { FORMATS } from "../../../runtime/lib/formats.ts";
import { COMPOSE, siteImages } from "../../e2e/site/guestbook.ts";
import { UPLOADS, WEB_USER } from "../../e2e/site/machines.ts";
import { Visitor } from "../../e2e/site/visitor.ts";
import { invocation } from "../../e2e/support/deno_args.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { isWhole, listOn, step } from "../../e2e/support/live_cluster.ts";
import { untilInSync, volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { CPU } from "./installed_nodes.ts";
import { type Build, FLOATING_ADDRESS, OldCluster, type Shell } from "./old_cluster.ts";
import { LIST_FILES, mark, placedOn, project, timeIn, WHILE_STOPPED } from "./scripts.ts";

const BOX = { image: "test/box:1", init: true, mem_limit: "64m" };
const SITE_VOLUMES = ["site_pg", "site.srv.site--node"];
const REMEDY = "upgrade all nodes to 0.6.0 first, or stop all agents and upgrade them at once";

/** What the steps share. */
interface Story {
  old: OldCluster;
  n1: LiveAgent;
  n2: LiveAgent;
  n3: LiveAgent;
  /** A new node, which runs only when a step starts it. */
  n4: LiveAgent;
  /** Root on n1, with the new client. */
  root: Shell;
  visitor: Visitor;
  /** A token of 0.4.0 with the scope "pages". */
  token: string;
  /** The times of the site's restore points that 0.4.0 has made. */
  backupTimes: { local?: string; offsite?: string };
  offsiteTarget: string;
}

const STEPS: Record<string, (story: Story) => Promise<void>> = {
  "0.4.0 stores secrets and a schedule, and takes a second application down": addNotes,
  "0.4.0 deploys a third application with a scoped token": addPages,
  "0.4.0 makes a local and an offsite backup": backUp,
  "the site's node refuses a rolling upgrade, and goes back": (story) => refuseUpgrade(story, story.n1),
  "a node with the package refuses it too": (story) => refuseUpgrade(story, story.n2),
  "a new node refuses to join 0.4.0": refuseJoin,
  "all agents are upgraded at once, and no service restarts": upgradeAtOnce,
  "the token, the secret and the schedule of 0.4.0 still work": useOldRecords,
  "the site fails over to the disk images that 0.4.0 has mirrored, and back": failOver,
  "local and offsite restore points of 0.4.0 are restored": restoreOldBackups,
  "an application that 0.4.0 took down starts with its data and its secret": startNotes,
  "no node goes back to 0.4.0": refuseGoingBack,
  "a late agent of 0.4.0 stops no other, and check names it until it is upgraded": startLateAgent,
  "remove --purge finds what 0.4.0 has created": purge,
};

Deno.test("the data of release 0.4.0 opens whole after all agents are upgraded at once", async (t) => {
  await using stack = new AsyncDisposableStack();
  const offsiteTarget = stack.adopt(await Deno.makeTempDir(), removeAll);
  // n3 takes no mirrors, so the site always runs on n1 or n2.
  const flagsOf = (index: number) => index === 2 ? ["--tag", "copies=no"] : [];
  const old = stack.use(await OldCluster.start({ from: "0.4.0", flagsOf }));
  const n4 = stack.use(await LiveAgent.prepare({ host: old.cluster.lan.hosts[3], name: "n4" }));
  let story: Story;
  await step(t, "0.4.0 migrates a site from Docker", async () => {
    story = await migrateSite(old, { n4, offsiteTarget });
  });
  // A failed step does not end the test, so that one long run shows several faults.
  for (const [name, take] of Object.entries(STEPS)) {
    await t.step(name, () =>
      take(story).catch(async (error) => {
        console.log(error, await old.cluster.logs());
        throw error;
      }));
  }
});

async function migrateSite(old: OldCluster, given: Pick<Story, "n4" | "offsiteTarget">): Promise<Story> {
  const { agents: [n1, n2, n3], lan } = old.cluster;
  const run = (script: string) => old.run(script, { on: n1, client: "old" });
  for (const [name, image] of Object.entries(await siteImages())) await old.docker.load(image, name);
  await n1.load(busyboxImage(), BOX.image);
  await run(`${project("site", COMPOSE)}
    install --directory --owner=${WEB_USER} --mode=700 ${UPLOADS}
    docker compose up --detach 2>/dev/null
    hypercore up --from-docker --copies 2 --backup every=24h --yes`);
  await untilSiteRunsOn(old, n1);
  const visitor = new Visitor(lan.hosts[3], FLOATING_ADDRESS);
  await visitor.isServed();
  const root: Shell = { on: n1, client: "new" };
  return { old, n1, n2, n3, root, visitor, ...given, token: "", backupTimes: {} };
}

async function addNotes({ old, n1 }: Story): Promise<void> {
  const run = (script: string) => old.run(script, { on: n1, client: "old" });
  await run(`echo s3cret | hypercore secret set site_key; echo n0tes | hypercore secret set notes_key
    hypercore spawn --name report --schedule '* * * * *' --secret site_key --mem 32 ${BOX.image} -- cat /run/secrets/site_key`);
  const notes = { ...withData("n3", { secrets: ["notes_key"] }), secrets: { notes_key: { external: true } } };
  await run(`${project("notes", notes)}
    hypercore up --yes; hypercore exec box sh -c 'echo saved >/data/text'; hypercore backup notes
    hypercore exec box sh -c 'echo later >/data/text'; hypercore down`);
}

async function addPages(story: Story): Promise<void> {
  const { old, n1, n2 } = story;
  const create = "hypercore token create pipeline --role operate --scope pages --image test/box --port 8080";
  const token = story.token = await old.run(create, { on: n1, client: "old" });
  const pages = { services: { web: { ...BOX, ports: ["8080:8080"], deploy: { replicas: 2 } } } };
  await old.run(`${project("pages", pages)}; hypercore up --yes`, { on: n2, client: "old", token });
}

async function backUp({ old, n1, offsiteTarget, backupTimes }: Story): Promise<void> {
  const run = (script: string) => old.run(script, { on: n1, client: "old" });
  backupTimes.local = timeIn(await run(`${mark("local")}; hypercore backup site`));
  await run(
    `${mark("offsite")}; hypercore offsite set ${offsiteTarget} >/dev/null; hypercore offsite backup`,
  );
  backupTimes.offsite = timeIn(await run(`hypercore backups site --offsite; ${mark("latest")}`));
  await old.assertBuilds("old", "old", "old");
}

async function refuseUpgrade(story: Story, agent: LiveAgent): Promise<void> {
  const { old } = story;
  /** The files before the start of the new agent, and before that of the restored one. */
  const files: string[][] = [];
  old.nodes.duringRestart = async () => {
    const { stdout } = await agent.host.run("sh", "-c", LIST_FILES, agent.dataDir);
    files.push(stdout.split("\n").sort());
  };
  await assertUndisturbed(story, async () => {
    const { code, err } = await old.install(agent, "new").finally(() => old.nodes.duringRestart = undefined);
    assert.match(err, /the previous agent runs again/);
    assert.equal(code, 1);
  });
  const others = old.cluster.agents.filter((each) => each !== agent).map(({ name }) => name);
  await assertLogged(agent, `runs on ${others.join(", ")}; ${REMEDY}`);
  assert.equal(files.length, 2);
  assert.ok(files[0].some((line) => line.startsWith("./cluster/records ")));
  assert.deepEqual(files[1], files[0]);
  assert.equal(await readDataFormat(agent.dataDir), "3");
  await old.assertBuilds("old", "old", "old");
  await old.run("hypercore backup site", { on: agent, client: "old" });
}

async function refuseJoin(story: Story): Promise<void> {
  const { old, n1, n4 } = story;
  const { join } = JSON.parse(await old.run("hypercore join-token create --json", { on: n1, client: "old" }));
  n4.flags = ["--cluster-bind-addr", `${TestLan.address(3)}:7946`, "--profile", "lan", "--join", join];
  await assert.rejects(startNewNode(story, "new"), /the agent ended/);
  await assertLogged(n4, `runs on n1; ${REMEDY}`);
}

async function upgradeAtOnce(story: Story): Promise<void> {
  const { old, root } = story, { nodes, releases, cluster: { agents } } = old;
  const onEachNode = (script: string) =>
    Promise.all(agents.map(async ({ name }, index) => {
      const { code, out, err } = await nodes.login(index, script);
      console.log(`${name}: ${out}${err}`);
      assert.equal(code, 0, err);
    }));
  await assertUndisturbed(story, async () => {
    await Promise.all(agents.map((agent) => agent.end("SIGTERM")));
    await onEachNode(`set -- hypercore upgrade --binary ${releases.new}\n${WHILE_STOPPED}`);
    await onEachNode("systemctl restart hypercore");
  });
  await old.assertBuilds("new", "new", "new");
  for (const { dataDir } of agents) assert.equal(await readDataFormat(dataDir), `${FORMATS.data}`);
  await old.attempt("hypercore volume list; hypercore check", root);
}

async function useOldRecords({ old, n1, n3, root, token }: Story): Promise<void> {
  const earlier = new Set((await listOn(n1)).map(({ id }) => id));
  await old.run("hypercore scale pages/web=1", { on: n3, client: "new", token });
  assert.notEqual((await old.attempt("hypercore stop site", { ...root, token })).code, 0);
  let runId: string | undefined;
  await old.cluster.until("the schedule has run again", async () => {
    const runs = (await listOn(n1)).filter(({ name }) => name.startsWith("report"));
    runId = runs.find(({ id, status }) => status === "completed" && !earlier.has(id))?.id;
    return runId !== undefined;
  });
  assert.match(await old.run(`hypercore logs ${runId}`, root), /s3cret/);
}

async function failOver({ old, n1, n2, visitor }: Story): Promise<void> {
  for (const [from, to] of [[n1, n2], [n2, n1]]) {
    await old.whileDead(from, async () => {
      await visitor.isServed();
      await visitor.findsAll();
    });
    await untilSiteRunsOn(old, to);
  }
}

async function restoreOldBackups({ old, n1, root, visitor, backupTimes }: Story): Promise<void> {
  await visitor.findsAll();
  console.log(visitor.takeReport());
  const readMarks = `cat ${UPLOADS}/mark; hypercore exec site/db psql -At -c 'select text from mark'`;
  assert.equal(await old.run(readMarks, root), "latest\nlatest");
  for (const kind of ["local", "offsite"] as const) {
    const time = backupTimes[kind];
    await old.run(
      `hypercore backup restore site --yes --at ${time} ${kind === "offsite" ? "--offsite" : ""}`,
      root,
    );
    await visitor.isServed();
    assert.equal(await old.run(readMarks, root), `${kind}\n${kind}`);
    await untilSiteRunsOn(old, n1);
  }
}

async function startNotes({ old, root }: Story): Promise<void> {
  const exported = "hypercore volume export notes_data | tar -xO --wildcards '*text'";
  assert.equal(await old.run(exported, root), "later");
  await old.run("hypercore backup restore notes --yes; cd notes; hypercore up --yes", root);
  const read = "hypercore exec notes/box cat /data/text /run/secrets/notes_key";
  assert.equal(await old.run(read, root), "saved\nn0tes");
}

async function refuseGoingBack({ old, root }: Story): Promise<void> {
  for (const agent of old.cluster.agents) {
    const { code, err } = await old.install(agent, "old");
    assert.match(err, /Cannot install .*it has format 5, and .* reads only up to 3/);
    assert.equal(code, 1);
  }
  await old.assertBuilds("new", "new", "new");
  // apt, or a copy by hand, asks nobody. The old agent then does not start.
  const { on } = root;
  await on.end("SIGTERM");
  const { code, err } = await old.attempt(
    `hypercore agent --data-dir ${on.dataDir} --state-dir ${on.stateDir}`,
    { on, client: "old" },
  );
  await on.run();
  assert.match(err, /it has format 5/);
  assert.notEqual(code, 0);
}

async function startLateAgent(story: Story): Promise<void> {
  const { old, n1, n4, root } = story;
  const all = [...old.cluster.agents, n4];
  const isNamed = async () =>
    /n4.* runs release 0\.4\.0/.test((await old.attempt("hypercore check", root)).out);
  await startNewNode(story, "old");
  await isWhole(all);
  await n1.end("SIGTERM");
  await n1.run();
  await old.cluster.until("check names n4", isNamed);
  await n4.end("SIGTERM");
  await startNewNode(story, "new");
  await isWhole(all);
  await old.cluster.until("check no longer names n4", async () => !await isNamed());
}

async function purge({ old, n1, n4, root }: Story): Promise<void> {
  for (const name of ["notes", "site"]) {
    await old.run(`hypercore remove --purge --yes --offsite ${name}`, root);
  }
  assert.deepEqual(await volumesOn(n1), []);
  assert.doesNotMatch(
    await old.run("hypercore secret list; hypercore apps; hypercore list", root),
    /site|notes|report/,
  );
  assert.doesNotMatch(
    await old.run("ls /srv; docker ps --all; docker volume ls; docker network ls", root),
    /site/,
  );
  for (const { name, host, dataDir } of [...old.cluster.agents, n4]) {
    await old.cluster.until(`${name} has no mirrors and no backups`, async () => {
      const { stdout } = await host.run("find", dataDir, "-name", "*.img", "-o", "-name", "catalog.json");
      return stdout === "";
    });
  }
}

/** Starts the agent of n4 from the executable of a build. */
function startNewNode({ old, n4 }: Story, build: Build): Promise<void> {
  const executable = `${old.releases[build]}/hypercore-linux-${CPU}`;
  n4.wrapper = ["sh", "-c", `shift ${invocation([]).flat().length}; exec "$0" "$@"`, executable];
  return n4.run();
}

async function assertLogged({ logFile }: LiveAgent, text: string): Promise<void> {
  const log = await Deno.readTextFile(logFile);
  assert.ok(log.includes(text), `the log lacks "${text}"`);
}

/** Asserts that no service restarts during `work`, and that the site afterwards has each write that it has confirmed. */
async function assertUndisturbed({ old, n1, visitor }: Story, work: () => Promise<void>): Promise<void> {
  const replicas = async () =>
    (await listOn(n1)).filter(({ name }) => /^(site|pages)\//.test(name))
      .map(({ id, node, generation, restarts }) => `${id} ${node} ${generation} ${restarts}`).sort();
  const before = await replicas();
  await work();
  await old.cluster.heal();
  await untilSiteRunsOn(old, n1);
  await visitor.isServed();
  console.log(visitor.takeReport());
  assert.deepEqual(await replicas(), before);
  await visitor.findsAll();
}

/** Waits until the site's services run on a node, and both copies of their volumes are in sync. */
async function untilSiteRunsOn({ cluster }: OldCluster, agent: LiveAgent): Promise<void> {
  await cluster.until(`the site runs on ${agent.name}`, async () => {
    const replicas = (await listOn(agent)).filter(({ name }) => name.startsWith("site/"));
    return replicas.length === 2 &&
      replicas.every(({ node, status }) => node === agent.name && status === "running");
  });
  for (const name of SITE_VOLUMES) await untilInSync(cluster, { name, count: 2, via: agent });
}

/** Returns a Compose file whose only service has a volume on `node`. */
function withData(node: string, keys: object = {}): object {
  return {
    services: { box: { ...BOX, volumes: ["data:/data"], deploy: placedOn(node), ...keys } },
    volumes: { data: {} },
  };
}
