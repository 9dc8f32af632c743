/**
 * `make test-long NAME=updates/from_0_6_0`: upgrades a cluster of the real release 0.6.0 node by node while a visitor writes, and
 * checks the stored data, and what docs/guides/maintenance.md says about going back. It needs git's history.
 * The test prints what the commands have printed.
 *
 * @module
 */
import assert from "node:assert/strict";
import { readDataFormat } from "../../../agent/node/data_format.ts";
import { removeAll } from "../../../runtime/lib/files.ts";
import { COMPOSE, siteImages } from "../../e2e/site/guestbook.ts";
import { UPLOADS, WEB_USER } from "../../e2e/site/machines.ts";
import { Visitor } from "../../e2e/site/visitor.ts";
import { API_PORT, type LiveAgent } from "../../e2e/support/live_agent.ts";
import { type ListedWorkload, listOn, step } from "../../e2e/support/live_cluster.ts";
import { Load } from "../../e2e/support/load.ts";
import { untilInSync } from "../../e2e/support/mirrored_volumes.ts";
import { STATIC_BUSYBOX } from "../../support/busybox.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { until } from "../../support/until.ts";
import type { ReleaseOptions } from "./installed_nodes.ts";
import { FLOATING_ADDRESS, OldCluster, type Shell } from "./old_cluster.ts";
import { mark, placedOn, project, timeIn } from "./scripts.ts";

/** The site leaves port 80 to the URL of the bare port. */
const SITE_PORT = 8090;
const SITE_VOLUMES = ["site_pg", "site.srv.site--node"];
/** A second address of the visitor's host, outside the private networks. */
const PUBLIC_CLIENT = "198.51.100.7";
const BOX = { image: "test/box:1", init: true, restart: "always", mem_limit: "64m" };
const PAGES = { services: { web: { ...BOX, ports: ["8080:8080"], deploy: { replicas: 2 } } } };
const TWO_COPIES = { "x-hypercore": { copies: 2, min_copies: 1 } };
const NOTES = {
  services: {
    box: {
      ...BOX,
      volumes: ["data:/data"],
      secrets: ["notes_key"],
    },
    pair: { ...BOX, volumes: ["pair:/data"] },
    web: { ...BOX, ports: ["8080"], labels: { team: "blue" }, deploy: placedOn("n2") },
  },
  volumes: { data: TWO_COPIES, pair: TWO_COPIES },
  secrets: { notes_key: { external: true } },
};
const BACKUP_KINDS = ["local", "offsite"] as const;

/** What the steps share. */
interface Story {
  old: OldCluster;
  n1: LiveAgent;
  n2: LiveAgent;
  n3: LiveAgent;
  /** Root on n1, with the client of 0.6.0 and with the new one. */
  oldRoot: Shell;
  root: Shell;
  visitor: Visitor;
  offsiteTarget: string;
  /** A token of 0.6.0 with the scope "pages". */
  token: string;
  /** The site's restore points that 0.6.0 has made, each with the posts that were confirmed before it. */
  backups: Map<typeof BACKUP_KINDS[number], { time: string; posts: string[] }>;
  /** The database's id, and the hash of a proof that 0.6.0 has signed for it. */
  proof?: { id: string; hash: string };
}

const STEPS: Record<string, (story: Story) => Promise<void>> = {
  "0.6.0 deploys with a scoped token, and stores a schedule": addPages,
  "0.6.0 makes a local and an offsite backup, and exports proofs": backUp,
  "a node goes back to 0.6.0 if its new agent does not start": failToStart,
  "a node goes back to 0.6.0 if its new agent has run, but takes no workloads": failAfterStart,
  "no request fails while the site's node is upgraded": (story) => upgrade(story, story.n1),
  "the site fails over from a new node to an old one": (story) => failOver(story, story.n1, story.n2),
  "the site fails over from an old node to a new one": (story) => failOver(story, story.n2, story.n1),
  "no request fails while a second node is upgraded": (story) => upgrade(story, story.n3),
  "upgrade --all finishes the upgrade": finishUpgrade,
  "the URL of a bare port stays private": assertUrlIsPrivate,
  "the token, secrets, labels and schedule of 0.6.0 still work": useOldRecords,
  "the proofs of 0.6.0 verify, also with the runs since the failovers": verifyProofs,
  "local and offsite restore points of 0.6.0 are restored": restoreOldBackups,
};

Deno.test("a cluster of release 0.6.0 is upgraded node by node, and loses no write", async (t) => {
  await using stack = new AsyncDisposableStack();
  const offsiteTarget = stack.adopt(await Deno.makeTempDir(), removeAll);
  const old = stack.use(
    await OldCluster.start({ from: "0.6.0", flagsOf: () => ["--proof-interval", "10s"] }),
  );
  let story: Story;
  await step(t, "0.6.0 migrates a site from Docker, and deploys a second application", async () => {
    story = await deployMirrored(old, offsiteTarget);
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

/** n3 is cordoned meanwhile, and no volume has a spare, so the site fails over between n1 and n2. */
async function deployMirrored(old: OldCluster, offsiteTarget: string): Promise<Story> {
  const { agents: [n1, n2, n3], lan } = old.cluster;
  const oldRoot: Shell = { on: n1, client: "old" }, root: Shell = { on: n1, client: "new" };
  for (const [name, image] of Object.entries(await siteImages())) await old.docker.load(image, name);
  await n1.load(busyboxImage(), BOX.image);
  await old.run(
    `hypercore node cordon n3
    ${project("site", COMPOSE.replace('"80:', `"${SITE_PORT}:`))}
    install --directory --owner=${WEB_USER} --mode=700 ${UPLOADS}
    docker compose up --detach 2>/dev/null
    hypercore up --from-docker --copies 2 --min-copies 1 --backup every=24h --yes`,
    oldRoot,
  );
  await old.run(
    `echo n0tes | hypercore secret set notes_key
    ${project("notes", NOTES)}
    hypercore up --yes; hypercore exec box sh -c 'seq 100000 >/data/text; sync'`,
    oldRoot,
  );
  await untilSiteRunsOn(old, n1);
  await old.run("hypercore node uncordon n3; hypercore volume list", oldRoot);
  const visitor = new Visitor(lan.hosts[3], `${FLOATING_ADDRESS}:${SITE_PORT}`);
  await visitor.isServed();
  return { old, n1, n2, n3, oldRoot, root, visitor, offsiteTarget, token: "", backups: new Map() };
}

async function addPages(story: Story): Promise<void> {
  const { old, n2, oldRoot } = story;
  const create = "hypercore token create pipeline --role operate --scope pages --image test/box --port 8080";
  const token = story.token = await old.run(create, oldRoot);
  await old.run(`${project("pages", PAGES)}; hypercore up --yes`, { on: n2, client: "old", token });
  await old.run(
    `echo s3cret | hypercore secret set report_key
    hypercore spawn --name report --schedule '* * * * *' --secret report_key --mem 32 ${BOX.image} -- cat /run/secrets/report_key`,
    oldRoot,
  );
}

async function backUp(story: Story): Promise<void> {
  const { old, n1, oldRoot, offsiteTarget, backups } = story;
  const scripts = {
    local: "hypercore backup site",
    offsite: `hypercore backup offsite set ${offsiteTarget} >/dev/null; hypercore backup offsite backup >&2
      hypercore backup list site --offsite`,
  };
  for (const kind of BACKUP_KINDS) {
    const posts = await postsOf(story);
    backups.set(kind, { posts, time: timeIn(await old.run(`${mark(kind)}; ${scripts[kind]}`, oldRoot)) });
  }
  await old.run(mark("latest"), oldRoot);
  const { id } = await replicaOf(n1, "site/db");
  const shown = await old.run(
    `hypercore proof show ${id} --json; hypercore proof export ${id} >old.jsonl`,
    oldRoot,
  );
  story.proof = { id, hash: JSON.parse(shown).hash };
  await old.assertBuilds("old", "old", "old");
}

/**
 * The new agent finds the port of its API taken, which it opens at the end of its start. An agent that fails loses the
 * floating address, so the visitor's writes may stay unconfirmed while the address moves.
 */
async function failToStart(story: Story): Promise<void> {
  const { old, old: { nodes }, n1 } = story;
  nodes.duringRestart = async () => {
    const server = n1.host.spawn(STATIC_BUSYBOX, ["httpd", "-f", "-p", `127.0.0.1:${API_PORT}`]);
    nodes.duringRestart = async () => {
      nodes.duringRestart = undefined;
      server.kill();
      await server.status;
    };
    await until("the port is taken", async () => (await n1.request({ port: API_PORT })).status !== 0);
  };
  await assertUndisturbed(story, async () => {
    const { code, err } = await old.install(n1, "new");
    assert.match(err, /the previous agent runs again/);
    assert.equal(code, 1);
  }, { mayFailWrites: true });
  await old.assertBuilds("old", "old", "old");
}

async function failAfterStart(story: Story): Promise<void> {
  const output = await upgradeAll(story, { name: "useless", executable: "useless" });
  assert.match(output, /Cannot upgrade "n1": .*cannot run workloads.*it was rolled back to 0\.6\.0/);
  assert.equal(await readDataFormat(story.n1.dataDir), "5");
  await story.old.assertBuilds("old", "old", "old");
}

function upgrade(story: Story, agent: LiveAgent): Promise<void> {
  return assertUndisturbed(story, async () => {
    const { code, err } = await story.old.install(agent, "new");
    assert.equal(code, 0, err);
  });
}

async function failOver({ old, visitor }: Story, from: LiveAgent, to: LiveAgent): Promise<void> {
  await old.assertBuilds("new", "old", "old");
  await untilSiteRunsOn(old, from);
  await old.whileDead(from, async () => {
    await visitor.isServed();
    await visitor.findsAll();
  });
  console.log(visitor.takeReport());
  await untilSiteRunsOn(old, to);
}

async function finishUpgrade(story: Story): Promise<void> {
  const { old } = story;
  assert.match(await upgradeAll(story, { name: "good" }), /^all nodes have hypercore /m);
  await old.assertBuilds("new", "new", "new");
}

async function assertUrlIsPrivate(story: Story): Promise<void> {
  await assertBarePort(story, { toPublic: 404 });
  const { out } = await story.old.attempt("hypercore check", story.root);
  assert.match(out, /notes: the URL of web answers only clients on a node or in a private network/);
}

async function useOldRecords({ old, n1, n3, root, token }: Story): Promise<void> {
  const earlier = new Set((await listOn(n1)).map(({ id }) => id));
  await old.run("hypercore scale pages/web=1", { on: n3, client: "new", token });
  assert.notEqual((await old.attempt("hypercore stop site", { ...root, token })).code, 0);
  const readNotes = "seq 100000 | cmp - /data/text && cat /run/secrets/notes_key";
  assert.equal(await old.run(`hypercore exec notes/box sh -c '${readNotes}'`, root), "n0tes");
  assert.match(await old.run("hypercore inspect notes/web", root), /team\W+blue/);
  let runId: string | undefined;
  await old.cluster.until("the schedule has run again", async () => {
    const runs = (await listOn(n1)).filter(({ name }) => name.startsWith("report"));
    runId = runs.find(({ id, status }) => status === "completed" && !earlier.has(id))?.id;
    return runId !== undefined;
  });
  assert.match(await old.run(`hypercore logs ${runId}`, root), /s3cret/);
}

async function verifyProofs({ old, root, proof }: Story): Promise<void> {
  const { id, hash } = proof!;
  await old.run(`hypercore proof export ${id} >new.jsonl`, root);
  for (const subject of ["old.jsonl", "new.jsonl", id]) {
    assert.match(await old.run(`hypercore proof verify ${subject} --hash ${hash}`, root), /^VALID/);
  }
}

async function restoreOldBackups(story: Story): Promise<void> {
  const { old, root, visitor, backups } = story;
  await visitor.findsAll();
  console.log(visitor.takeReport());
  const readMarks = `cat ${UPLOADS}/mark; hypercore exec site/db psql -At -c 'select text from mark'`;
  assert.equal(await old.run(readMarks, root), "latest\nlatest");
  for (const kind of BACKUP_KINDS) {
    const { time, posts } = backups.get(kind)!;
    await old.run(
      `hypercore backup restore site --yes --at ${time} ${kind === "offsite" ? "--offsite" : ""}`,
      root,
    );
    await visitor.isServed();
    assert.equal(await old.run(readMarks, root), `${kind}\n${kind}`);
    assert.deepEqual([...new Set(posts).difference(new Set(await postsOf(story)))], []);
    for (const name of SITE_VOLUMES) await untilInSync(old.cluster, { name, count: 2 });
  }
}

/** Runs `upgrade --all` of 0.6.0 with the working tree, and asserts that no client notices. Returns the command's output. */
async function upgradeAll(story: Story, options: Omit<ReleaseOptions, "version">): Promise<string> {
  const { nodes, versions } = story.old;
  const release = await nodes.release({ ...options, version: versions.new });
  let output = "";
  await assertUndisturbed(story, async () => {
    const { stdout, stderr } = await nodes.startOnLaptop(["upgrade", "--all", "--binary", release]).output();
    output = [stdout, stderr].map((bytes) => new TextDecoder().decode(bytes)).join("");
    console.log(output);
  });
  return output;
}

/** Asserts that no request fails during `work`, no service restarts, and no confirmed write is lost. */
async function assertUndisturbed(
  { old, n1, visitor }: Story,
  work: () => Promise<void>,
  { mayFailWrites = false } = {},
): Promise<void> {
  const { cluster } = old;
  await cluster.until("all services run", async () => (await servicesOn(n1)).every(isRunning));
  // A move of the floating address breaks open connections, which must not be blamed on the upgrade.
  await cluster.until("the floating address has followed the site", async () => {
    const { stdout } = await n1.host.run("ip", "address", "show", "to", FLOATING_ADDRESS);
    return stdout !== "";
  });
  const before = await replicasOn(n1);
  const pages = (await listOn(n1)).filter(({ name }) => name.startsWith("pages/")).map(({ id }) => id);
  await using load = new Load(cluster.agents.map(({ host }) => host), ...pages);
  visitor.takeReport();
  const failedWrites = await visitor.failuresDuring(async () => {
    await work();
    await cluster.heal();
  });
  const { answered, failures } = await load.end();
  console.log(`${answered} pages were served; ${visitor.takeReport()}`);
  await visitor.findsAll();
  assert.deepEqual([...new Set(failures)], []);
  if (!mayFailWrites) assert.deepEqual(failedWrites, [], "writes have failed");
  assert.deepEqual(await replicasOn(n1), before);
}

/** Asserts how each node answers a public client at the URL of the bare port. A private client, and a host port, are always served. */
async function assertBarePort({ old }: Story, { toPublic }: { toPublic: number }): Promise<void> {
  const { lan, agents } = old.cluster, client = lan.hosts[3], privateClient = TestLan.address(3);
  await client.run("ip", "address", "replace", `${PUBLIC_CLIENT}/32`, "dev", "lo");
  for (const [index, { name, host }] of agents.entries()) {
    await host.run("ip", "route", "replace", PUBLIC_CLIENT, "via", privateClient);
    const statusOf = async (from: string, path: string) => {
      const { stdout } = await client.run(
        ...["curl", "-s", "--noproxy", "*", "-m", "20", "-o", "/dev/null", "-w", "%{http_code}"] as const,
        ...["--interface", from, "-H", "Host: notes--web", `http://${TestLan.address(index)}${path}`],
      );
      return Number(stdout);
    };
    assert.deepEqual(
      {
        name,
        toPublic: await statusOf(PUBLIC_CLIENT, "/"),
        toPrivate: await statusOf(privateClient, "/"),
        hostPort: await statusOf(PUBLIC_CLIENT, `:${SITE_PORT}/`),
      },
      { name, toPublic, toPrivate: 200, hostPort: 200 },
    );
  }
}

/** Waits until the site's services run on a node, and both copies of all volumes are in sync. */
async function untilSiteRunsOn({ cluster }: OldCluster, agent: LiveAgent): Promise<void> {
  await cluster.until(`the site runs on ${agent.name}`, async () => {
    const replicas = (await listOn(agent)).filter(({ name }) => name.startsWith("site/"));
    return replicas.length === 2 && replicas.every((each) => each.node === agent.name && isRunning(each));
  });
  for (const name of [...SITE_VOLUMES, "notes_data", "notes_pair"]) {
    await untilInSync(cluster, { name, count: 2, via: agent });
  }
}

/** Returns the lines with which the site lists the row and the upload of each complete post. */
async function postsOf({ n1 }: Story): Promise<string[]> {
  const lines = (await n1.curl(`http://${TestLan.address(0)}:${SITE_PORT}/cgi-bin/all`)).split("\n");
  assert.ok(lines.includes("end"));
  return lines.filter((line) => lines.includes(`row ${line.split(" ").at(-1)}`));
}

/** Returns the replicas of all applications, without the runs of the schedule. */
async function servicesOn(agent: LiveAgent): Promise<ListedWorkload[]> {
  return (await listOn(agent)).filter(({ name }) => name.includes("/"));
}

/** Returns a line for each replica, which changes when the replica is replaced, moved or restarted. */
async function replicasOn(agent: LiveAgent): Promise<string[]> {
  return (await servicesOn(agent))
    .map(({ name, id, node, generation, restarts }) => `${name} ${id} ${node} ${generation} ${restarts}`)
    .sort();
}

async function replicaOf(agent: LiveAgent, service: string): Promise<ListedWorkload> {
  return (await listOn(agent)).find(({ name }) => name.startsWith(service))!;
}

function isRunning({ status }: ListedWorkload): boolean {
  return status === "running";
}
