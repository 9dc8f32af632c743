/**
 * `make test-long NAME=updates/from_0_4_0`: upgrades a cluster of the real release 0.4.0 node by node while a visitor writes, and
 * checks what docs/guides/maintenance.md says about going back. It needs git's history. The test prints what the commands have printed.
 *
 * @module
 */
import assert from "node:assert/strict";
import { removeAll } from "../../../runtime/lib/files.ts";
import { COMPOSE, siteImages } from "../../e2e/site/guestbook.ts";
import { UPLOADS, WEB_USER } from "../../e2e/site/machines.ts";
import { Visitor } from "../../e2e/site/visitor.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { listOn, step } from "../../e2e/support/live_cluster.ts";
import { Load } from "../../e2e/support/load.ts";
import { untilInSync, volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { busyboxImage } from "../../support/images.ts";
import { type Build, FLOATING_ADDRESS, OldCluster, type Shell } from "./old_cluster.ts";

const BOX = { image: "test/box:1", init: true, mem_limit: "64m" };
const WITH_SOCKET = {
  services: { box: { ...BOX, volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"] } },
};
const SITE_VOLUMES = ["site_pg", "site.srv.site--node"];

/** What the steps share. */
interface Story {
  old: OldCluster;
  n1: LiveAgent;
  n2: LiveAgent;
  n3: LiveAgent;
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
  "no request fails while the site's node is upgraded": upgradeFirstNode,
  "a node goes back to 0.4.0 with what the new build has stored": goBackWhileMixed,
  "Docker's socket and shares are rejected while versions are mixed": rejectNewFeatures,
  "the new client works with a scoped token and an old agent": useTokenOnOldAgent,
  "the site fails over from a new node to an old one": (story) => failOver(story, story.n1, story.n2),
  "the site fails over from an old node to a new one": (story) => failOver(story, story.n2, story.n1),
  "a new node is drained": (story) => drain(story, story.n1, story.n2),
  "an old node is drained": (story) => drain(story, story.n2, story.n1),
  "a planned shutdown hands the site to an old node, and it fails back at once": shutDown,
  "no request fails while upgrade --all upgrades the other nodes": upgradeOtherNodes,
  "a node with the package goes back even after all nodes were upgraded": goBackAfterwards,
  "the token, the secret and the schedule of 0.4.0 still work": useOldRecords,
  "local and offsite restore points of 0.4.0 are restored": restoreOldBackups,
  "remove --purge finds what 0.4.0 has created": purge,
  "no node goes back once Docker's socket is granted": refuseGoingBack,
};

Deno.test("a cluster of release 0.4.0 is upgraded node by node, and loses no write", async (t) => {
  await using stack = new AsyncDisposableStack();
  const offsiteTarget = stack.adopt(await Deno.makeTempDir(), removeAll);
  const old = stack.use(await OldCluster.start());
  let story: Story;
  await step(t, "0.4.0 migrates a site from Docker", async () => {
    story = await migrateSite(old, offsiteTarget);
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

async function migrateSite(old: OldCluster, offsiteTarget: string): Promise<Story> {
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
  return { old, n1, n2, n3, root, visitor, offsiteTarget, token: "", backupTimes: {} };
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

async function upgradeFirstNode(story: Story): Promise<void> {
  await install(story, story.n1, "new");
  await story.old.assertBuilds("new", "old", "old");
}

async function goBackWhileMixed(story: Story): Promise<void> {
  const { old, n1, root } = story;
  const oldRoot: Shell = { on: n1, client: "old" };
  /** A purge deletes the data, but fails because it cannot withdraw the grants on the old nodes. */
  const purgeWhileMixed = async (name: string) =>
    assert.match(
      await old.run(`! hypercore remove --purge --yes ${name}`, root),
      /^The .* only partly deleted\.\n(Its grants .*\n)?(Node .* it runs an earlier version.*\n?){2}/,
    );
  await old.run(`${project("gone", withData("n1"))}; hypercore up --yes`, root);
  await purgeWhileMixed("gone");
  await old.run(
    `${project("draft", withData("n1"))}
    hypercore up --yes; hypercore exec box sh -c 'echo saved >/data/text'; hypercore backup draft
    hypercore exec box sh -c 'echo later >/data/text'`,
    root,
  );
  try {
    await install(story, n1, "old");
    await old.assertBuilds("old", "old", "old");
    assert.doesNotMatch(await old.run("hypercore apps; hypercore volume list", oldRoot), /gone/);
    await old.run("hypercore restore draft", oldRoot);
    assert.equal(await old.run("hypercore exec draft/box cat /data/text", oldRoot), "saved");
  } finally {
    await install(story, n1, "new");
    await purgeWhileMixed("draft");
  }
  await old.assertBuilds("new", "old", "old");
}

async function rejectNewFeatures({ old, n1, n2, root }: Story): Promise<void> {
  const share = { driver_opts: { type: "nfs", o: "addr=10.77.0.4", device: ":/films" } };
  const media = { services: { box: { ...BOX, volumes: ["films:/films:ro"] } }, volumes: { films: share } };
  const scripts = [
    `${project("edge", WITH_SOCKET)}; hypercore up --yes`,
    `${project("media", media)}; hypercore up --yes`,
    "hypercore node allow app:edge:docker-socket",
  ];
  // Leave out the runs of the schedule, which also use a secret, because one starts every minute.
  const state = () =>
    old.run(
      `hypercore node allow; hypercore secret list --json | grep -v '"report-'
      hypercore apps --json | grep -c edge || :`,
      root,
    );
  const before = await state();
  const unexplained: string[] = [];
  for (const on of [n1, n2]) {
    for (const script of scripts) {
      const { code, err } = await old.attempt(script, { on, client: "new" });
      if (code === 0 || !/needs a newer release of Hypercore on every node/.test(err)) unexplained.push(err);
    }
  }
  assert.deepEqual(unexplained, []);
  assert.equal(await state(), before);
  const names = [...await volumesOn(n1), ...await listOn(n1)].map(({ name }) => name);
  assert.deepEqual(names.filter((name) => /^(edge|media)/.test(name)), []);
}

/** A private label and a stopped dependency make the new client want to send fields that 0.4.0 rejects from a scoped token. */
async function useTokenOnOldAgent({ old, n2, token }: Story): Promise<void> {
  const web = { ...BOX, ports: ["8080:8080"], deploy: { replicas: 2 } };
  const services = {
    web,
    cache: { ...BOX, expose: ["6379"], labels: { "cache.password": "hunter2" } },
    task: { ...BOX, depends_on: ["cache"], profiles: ["tasks"] },
  };
  const out = await old.run(
    `${project("pages", { services })}
    hypercore up --yes; hypercore stop cache; hypercore run --rm task echo "has run"
    hypercore restart cache; hypercore scale cache=2; hypercore rollback; hypercore ps; hypercore rm --stop --force cache`,
    { on: n2, client: "new", token },
  );
  assert.match(out, /^has run$/m);
}

async function failOver({ old, visitor }: Story, from: LiveAgent, to: LiveAgent): Promise<void> {
  await untilSiteRunsOn(old, from);
  await old.whileDead(from, async () => {
    await visitor.isServed();
    await visitor.findsAll();
  });
  await untilSiteRunsOn(old, to);
}

async function drain({ old, root, visitor }: Story, from: LiveAgent, to: LiveAgent): Promise<void> {
  await untilSiteRunsOn(old, from);
  try {
    await old.run(`hypercore node drain ${from.name} --min-uptime 1s`, root);
    await untilSiteRunsOn(old, to);
  } finally {
    await old.run(`hypercore node uncordon ${from.name}`, root);
  }
  await visitor.isServed();
  await visitor.findsAll();
}

async function shutDown({ old, n1, n2, visitor }: Story): Promise<void> {
  await untilSiteRunsOn(old, n1);
  await old.whileShutDown(n1, async () => {
    assert.match(await Deno.readTextFile(n1.logFile), /workload handed over/);
    await visitor.isServed();
  });
  await untilSiteRunsOn(old, n1);
  await old.whileShutDown(n2, () => visitor.isServed());
  await untilSiteRunsOn(old, n1);
  // A move of the floating address breaks open connections, which the next step would blame on the upgrade.
  await old.cluster.until("the floating address has followed the site", async () => {
    const { stdout } = await n1.host.run("ip", "address", "show", "to", FLOATING_ADDRESS);
    return stdout !== "";
  });
  await visitor.isServed();
  await visitor.findsAll();
}

async function upgradeOtherNodes(story: Story): Promise<void> {
  const { nodes, releases } = story.old;
  await assertUndisturbed(story, async () => {
    const { code, stdout, stderr } = await nodes.startOnLaptop(["upgrade", "--all", "--binary", releases.new])
      .output();
    assert.equal(code, 0, [stdout, stderr].map((bytes) => new TextDecoder().decode(bytes)).join(""));
  });
  await story.old.assertBuilds("new", "new", "new");
}

/** The node has a drain that cannot finish, because a service must run on that node. */
async function goBackAfterwards(story: Story): Promise<void> {
  const { old, n2, root } = story;
  await old.run(
    `${project("stuck", { services: { box: { ...BOX, deploy: placedOn("n2") } } })}; hypercore up --yes`,
    root,
  );
  try {
    assert.equal((await old.attempt("hypercore node drain n2 --min-uptime 1s", root)).code, 1);
    await install(story, n2, "old");
    await old.assertBuilds("new", "old", "new");
    assert.match(await old.run("hypercore members", { on: n2, client: "old" }), /^n2\b.*cordoned/m);
  } finally {
    await install(story, n2, "new");
    await old.run("hypercore node uncordon n2; hypercore down stuck", root);
  }
}

async function useOldRecords({ old, n1, n3, root, token }: Story): Promise<void> {
  const earlier = new Set((await listOn(n1)).map(({ id }) => id));
  await old.run("hypercore scale pages/web=1", { on: n3, client: "old", token });
  assert.notEqual((await old.attempt("hypercore stop site", { ...root, token })).code, 0);
  let runId: string | undefined;
  await old.cluster.until("the schedule has run again", async () => {
    const runs = (await listOn(n1)).filter(({ name }) => name.startsWith("report"));
    runId = runs.find(({ id, status }) => status === "completed" && !earlier.has(id))?.id;
    return runId !== undefined;
  });
  assert.match(await old.run(`hypercore logs ${runId}`, root), /s3cret/);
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
  await old.run("hypercore backup restore notes --yes", root);
  assert.equal(
    await old.run("hypercore volume export notes_data | tar -xO --wildcards '*text'", root),
    "saved",
  );
}

async function purge({ old, n1, root }: Story): Promise<void> {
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
  for (const { name, host, dataDir } of old.cluster.agents) {
    await old.cluster.until(`${name} has no mirrors and no backups`, async () => {
      const { stdout } = await host.run("find", dataDir, "-name", "*.img", "-o", "-name", "catalog.json");
      return stdout === "";
    });
  }
}

async function refuseGoingBack({ old, root }: Story): Promise<void> {
  await old.run(`${project("edge", WITH_SOCKET)}; hypercore up --yes`, root);
  for (const agent of old.cluster.agents) {
    const { code, err } = await old.install(agent, "old");
    assert.match(err, /Cannot install .*it has format 4, and .* reads only up to 3/);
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
  assert.match(err, /it has format 4/);
  assert.notEqual(code, 0);
}

/**
 * Gives a node a build with `hypercore upgrade`, and asserts that no client notices. Only the way back to 0.4.0 may fail writes,
 * because the web service cannot resolve the database's name while that agent starts.
 */
function install(story: Story, agent: LiveAgent, build: Build): Promise<void> {
  return assertUndisturbed(story, async () => {
    const { code, err } = await story.old.install(agent, build);
    assert.equal(code, 0, err);
    await story.old.cluster.heal();
  }, { mayFailWrites: build === "old" });
}

/** Asserts that no request fails during `work`, no service restarts, and no confirmed write is lost. */
async function assertUndisturbed(
  { old, n1, visitor }: Story,
  work: () => Promise<void>,
  { mayFailWrites = false } = {},
): Promise<void> {
  const replicas = async () =>
    (await listOn(n1)).filter(({ name }) => /^(site|pages)\//.test(name))
      .map(({ id, node, generation, restarts }) => `${id} ${node} ${generation} ${restarts}`).sort();
  const before = await replicas();
  const pages = (await listOn(n1)).filter(({ name }) => name.startsWith("pages/web")).map(({ id }) => id);
  await using load = new Load(old.cluster.agents.map(({ host }) => host), ...pages);
  const failedWrites = await visitor.failuresDuring(work);
  const { answered, failures } = await load.end();
  console.log(`${answered} pages were served; ${visitor.takeReport()}`);
  assert.deepEqual([...new Set(failures)], []);
  if (!mayFailWrites) assert.deepEqual(failedWrites, [], "writes have failed");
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

/** Returns a script that writes a project's Compose file, and changes to the project's directory. */
function project(name: string, compose: string | object): string {
  const text = typeof compose === "string" ? compose : JSON.stringify(compose);
  return `mkdir -p ${name}; cat >${name}/compose.yaml <<'END'\n${text}\nEND\ncd ${name}`;
}

/** Returns a Compose file whose only service has a volume on `node`. */
function withData(node: string, keys: object = {}): object {
  return {
    services: { box: { ...BOX, volumes: ["data:/data"], deploy: placedOn(node), ...keys } },
    volumes: { data: {} },
  };
}

function placedOn(node: string): object {
  return { placement: { constraints: [`node.hostname == ${node}`] } };
}

/** Returns a script that stores a word in both volumes of the site. */
function mark(word: string): string {
  const sql = `drop table if exists mark; create table mark as select '${word}' as text`;
  return `echo ${word} >${UPLOADS}/mark; hypercore exec site/db psql -qc "${sql}"`;
}

/** Returns the first time in the output of a command about backups. */
function timeIn(output: string): string {
  return /\d{4}-\d\d-\d\dT[\d:.]+Z/.exec(output)![0];
}
