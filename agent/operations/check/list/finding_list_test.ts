import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { AppStateSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { LossPeerService } from "../../../../proto/gen/hypercore/v1/loss_pb.ts";
import { silentLog } from "../../../../runtime/lib/log.ts";
import { divergedName } from "../../../../runtime/volumes/names.ts";
import { fake, fakeClients } from "../../../../tests/support/fake.ts";
import { FakeTime } from "../../../../tests/support/fake_time.ts";
import { PLAIN } from "../../../storage/volumes/core/mirroring.ts";
import { type AppReport, problemOf } from "../../../apps/core/problems.ts";
import { ClusterCheck, type ClusterCheckOptions } from "../cluster_check.ts";
import { type Finding, identityOf } from "../core/finding.ts";
import { Scene } from "../core/testing.ts";
import { FindingList } from "./finding_list.ts";
import { FIRST_PROBE_MS, PROBE_EVERY_MS, ProbedFindings } from "./probed_findings.ts";

const { signal } = new AbortController();

/** Returns the list of three nodes, which answer probes as `scene` describes them, and of the application shop. */
function site() {
  const scene = new Scene(3);
  const state = create(AppStateSchema, { name: "shop", status: "running", revision: 3n });
  const shop: AppReport = { ...state, problems: [] };
  const count = { probes: 0, senders: 0 };
  const probe = (id: string) => () => {
    count.probes++;
    return Promise.resolve({ ...scene.nodes.get(id)!.probe, nowMs: BigInt(Date.now()) });
  };
  const take = () => {
    const nodes = new Map(scene.nodes.entries().map(([id, node]) => [id, { ...node, probe: undefined }]));
    return { ...scene, nodes, headcount: scene.headcount, nowMs: Date.now() };
  };
  const snapshots = { take, addBackups: () => Promise.resolve() };
  const probed = new ProbedFindings(Date.now());
  const check = new ClusterCheck(fake<ClusterCheckOptions>({
    probed,
    config: {},
    snapshots,
    homes: { nodes: () => [], former: () => [] },
    inventory: { down: () => new Map() },
    appStates: { list: () => [shop] },
    core: { list: () => [] },
    certificates: { statuses: () => [] },
    schedules: { all: () => [] },
    pools: { list: () => [] },
    unconfirmed: { list: () => [] },
    records: { list: () => [], read: () => undefined },
    settings: { differing: () => new Map() },
    policies: { judges: () => () => Promise.resolve(undefined) },
    survey: {
      probe: (ids: readonly string[]) => (count.senders += ids.length, Promise.resolve(new Map())),
      blocks: () => Promise.resolve([]),
    },
    network: { client: fakeClients(LossPeerService, (id) => ({ probe: probe(id) })) },
  }));
  const list = new FindingList({ snapshots, check, probed, log: silentLog });
  const wrong = () => list.assess().findings.map((each) => identityOf(each).trim());
  const isOver = (topic: Finding["topic"], subject: string, isProbed = false) =>
    list.assess().isOver({ topic, subject, isProbed });
  return { scene, shop, count, check, list, wrong, isOver };
}

/** Returns a site whose node n1 has died with services of shop and of blog. */
function outage() {
  const all = site();
  const { scene, shop } = all;
  for (const name of ["shop/api.1", "shop/api.2", "shop/web.1"]) scene.run(name);
  scene.run("shop/web.2", {}, { nodeId: "n2" });
  scene.run("blog/db.1", {}, { volumes: [scene.volume("blog_pg")] });
  const services = ["api", "web"].map((name, ready) => ({
    name,
    ready,
    replicas: 2,
    workloadIds: [`shop/${name}.1`, `shop/${name}.2`],
  }));
  shop.services = create(AppStateSchema, { services }).services;
  const reason = 'its node "n1" is unreachable';
  shop.problems = [
    problemOf("api", { status: "down", isNodeUnreachable: true, predicate: `is down: ${reason}` }),
    problemOf("web", {
      status: "degraded",
      isNodeUnreachable: true,
      predicate: `lacks 1 of 2 replicas: ${reason}`,
    }),
  ];
  scene.set(["n1"], { life: "unreachable" });
  return all;
}

function linesOf(findings: readonly Finding[]): string[] {
  return findings.map(({ subject, text, cause }) => `${cause ? "- " : ""}${subject}: ${text}`);
}

Deno.test("forecasts are not wrong now, and need no probes", async () => {
  const { scene, list, wrong, count } = site();
  scene.run("shop/db.1", {}, { volumes: [scene.volume("pg")] });
  scene.run("blog/web.1", {}, { hasLoadedImage: true });
  scene.volume("unused");
  assert.deepEqual(wrong(), []);
  assert.deepEqual((await list.forecasts(signal)).map(({ subject }) => subject), ["shop", "unused"]);
  assert.equal(count.probes, 0);
});

Deno.test("nodes are probed hourly, and a closed port must be seen twice", async () => {
  using time = new FakeTime();
  const { scene, check, wrong, isOver, count } = site();
  const after = async (ms: number) => {
    await time.tick(ms);
    wrong();
    await time.tick(0);
    return [count.probes / 3, ...wrong()];
  };
  const closedPorts = [{ $typeName: "hypercore.v1.ClosedPort", nodeId: "n3", port: 7946 } as const];
  scene.set(["n2"], { probe: { diskFreeBytes: 1n, closedPorts } });
  assert.deepEqual([await after(0), isOver("disk", "n1", true)], [[0], false]);
  assert.deepEqual(await after(FIRST_PROBE_MS), [1, "disk n2"]);
  assert.deepEqual(await after(PROBE_EVERY_MS - 1), [1, "disk n2"]);
  assert.deepEqual(await after(1), [2, "disk n2", "port n3 gossip tcp"]);
  assert.equal(count.senders, 0, "no workload is disturbed");

  scene.set(["n2"], { life: "unreachable" });
  assert.ok(wrong().includes("unreachable n2"), "a death waits for no probe");
  scene.set(["n2"], { life: "live", probe: { diskFreeBytes: 50n << 30n, closedPorts: [] } });
  assert.deepEqual([isOver("unreachable", "n2"), isOver("disk", "n2", true)], [true, false]);
  await check.probe(signal);
  assert.deepEqual([wrong(), isOver("disk", "n2", true)], [[], true]);
});

Deno.test("what only trials show is not over until a new sender has made its own", async () => {
  const { check, isOver, count } = site();
  const areOver = () => [isOver("runtime", "n2", true), isOver("network", "n2", true)];
  await check.probe(signal);
  assert.deepEqual([count.senders, ...areOver()], [0, false, false]);
  await check.probe(signal);
  assert.deepEqual([count.senders, ...areOver()], [3, true, true]);
  await check.probe(signal);
  assert.equal(count.senders, 3, "the trials end with the problem");
});

Deno.test("neither an update nor a node's death ends a problem", () => {
  const { scene, shop, wrong, isOver } = site();
  scene.run("db", { backup: {} }, { volumes: [scene.volume("pg")] }).state.backupProblem = "no room";
  shop.problem = "no such image";
  assert.deepEqual(wrong(), ["backup db", "rollout shop"]);
  shop.status = "rolling out";
  scene.set(["n1"], { life: "unreachable" });
  assert.deepEqual(wrong(), ["unreachable n1", "workload db"]);
  assert.deepEqual([isOver("backup", "db"), isOver("rollout", "shop")], [false, false]);
});

Deno.test("each problem of a volume has its own identity, and a remedy", () => {
  const { scene, list, wrong } = site();
  const copies = [{ id: "c", nodeId: "n1", nodeName: "n1", isInSync: true }];
  scene.volume(
    "pg",
    {},
    { mirroring: { ...PLAIN, wanted: 2, copies, differingBlocks: 1, isNearlyFull: true } },
  );
  scene.volume(divergedName("data", 0));
  assert.equal(new Set(wrong()).size, 4);
  const remedies = list.assess().findings.map(({ remedy }) => remedy);
  assert.ok(remedies.every(Boolean));
  assert.match(remedies[0], /"hypercore volume remove data-diverged-19700101-000000"/);
});

Deno.test("check and the list count each service of a dead node, and say what is next", async () => {
  const { list, check, shop } = outage();
  shop.problem = "no such image";
  const { findings } = await list.present(undefined, signal);
  assert.deepEqual(linesOf(findings).slice(1), [
    "- shop: api is starting on another node",
    "n1: it is down: 1 service is waiting for it, 1 service is failing over, 1 service keeps serving; it was the primary node of the volumes blog_pg",
    "- shop: web is still served by the replicas on other nodes",
    "shop: its last update failed: no such image",
  ]);
  assert.match(findings[2].remedy, /cannot run without it.*hypercore node lost n1/);
  assert.deepEqual((await check.all(signal)).findings.filter(({ isForecast }) => !isForecast), findings);
});

Deno.test("a node is not called down by a minority, or if its agent was stopped", async () => {
  const { scene, list } = site();
  scene.set(["n1"], { life: "unreachable" });
  scene.set(["n2"], { life: "left" });
  assert.deepEqual(linesOf((await list.present(undefined, signal)).findings).slice(1), [
    "n1: it cannot be reached from this node",
    "n2: its agent is stopped",
  ]);
});

Deno.test("a scope learns nothing of other workloads, or of the machines", async () => {
  const { scene, list, check } = outage();
  scene.set(["n2"], { probe: { diskFreeBytes: 1n } });
  await check.probe(signal);
  const seenBy = (name: string, hasAllNodes: boolean) =>
    list.present({ covers: ({ subject }) => subject === name, hasAllNodes }, signal).then(({ findings }) =>
      findings
    );
  const own = await seenBy("shop", true);
  assert.equal(linesOf(own)[1], "n1: it is down: 1 service is failing over, 1 service keeps serving");
  assert.doesNotMatch(JSON.stringify(own), /blog|disk|cannot run without it/);
  assert.deepEqual(linesOf(await seenBy("n2", true)), ["n1: it is down"]);
  assert.deepEqual(await seenBy("wiki", false), []);
});
