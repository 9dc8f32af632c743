import assert from "node:assert/strict";
import type { LiveNode } from "./global_services.ts";
import { ARRIVAL_MS } from "./limits.ts";
import { AppBench, type Services } from "./testing.ts";

const DB = { image: "db:v1", volume: "data" };
const on = (service: string, condition = "started") => ({ dependsOn: [{ service, condition }] });

/** Deploys services of which "db" is a database, and lets the rollout end unless `ms` is given. */
function deploy(bench: AppBench, services: Services, { ms = 600_000 } = {}): void {
  const revision = bench.revisions.get(bench.deploy(services))!;
  revision.databases = ["db", "standby"];
  revision.sideBySide = Object.keys(services).filter((name) => services[name].startFirst);
  bench.advance(ms);
}

/** Returns the images of the containers on live nodes that have not exited. */
function images(bench: AppBench): string[] {
  return bench.replicas().filter(({ isLive, workload }) => isLive && workload.status !== "completed")
    .map(({ workload }) => workload.sourceRequest!.imageRef);
}

function neverTogether(bench: AppBench, [old, next]: [RegExp, RegExp]): void {
  bench.check = () => {
    const all = images(bench);
    assert(!all.some((each) => old.test(each)) || !all.some((each) => next.test(each)), all.join());
  };
}

Deno.test("old images stop before any new image starts on their database, also in a rolling update", () => {
  const bench = new AppBench();
  const site = (tag: string): Services => ({
    db: DB,
    migrate: { image: `job:${tag}`, command: "job", ...on("db") },
    web: { image: `app:${tag}`, replicas: 3, updateParallelism: 1, ...on("migrate", "completed") },
    worker: { image: `worker:${tag}`, ...on("db") },
    docs: { image: `docs:${tag}` },
  });
  deploy(bench, site("v1"));
  neverTogether(bench, [/^(app|worker):v1/, /^(app|job|worker):v2/]);
  bench.log.length = 0;
  deploy(bench, site("v2"));
  assert.equal(bench.phase, "done");
  const first = (step: string) => bench.log.findIndex((each) => each.startsWith(step));
  assert(
    bench.log.findLastIndex((each) => each.startsWith("pull web")) < first("halt web"),
    bench.log.join(),
  );
  assert(first("start docs") < first("stop docs") && first("halt docs") < 0 && first("halt db") < 0);
});

Deno.test("a service keeps serving on its database while only its settings change", () => {
  const bench = new AppBench();
  deploy(bench, { db: DB, web: { image: "web:v1", ...on("db") } });
  deploy(bench, { db: DB, web: { image: "web:v1", command: "other", ...on("db") } });
  assert.deepEqual([bench.phase, bench.log.filter((each) => each.startsWith("halt"))], ["done", []]);
});

Deno.test("a database and its standby are still updated one after the other", () => {
  const bench = new AppBench();
  const pair = (image: string) => ({ db: { ...DB, image }, standby: { image, volume: "copy", ...on("db") } });
  deploy(bench, pair("db:v1"));
  bench.check = () => assert(bench.running.length > 0);
  deploy(bench, pair("db:v2"));
  assert.deepEqual(bench.running, ["db.1 v2", "standby.1 v2"]);
});

Deno.test("an old replica that fails over during the update never meets the new image", () => {
  const bench = new AppBench();
  deploy(bench, { db: { image: "db:v1" }, web: { image: "web:v1", ...on("db") } });
  bench.kill("n1");
  neverTogether(bench, [/web:v1/, /web:v2/]);
  deploy(bench, { db: { image: "db:v1" }, web: { image: "web:v2", ...on("db") } });
  assert.deepEqual([bench.phase, bench.running], ["done", ["db.1 v1", "web.1 v2"]]);
});

/** Returns a bench whose node "n1" has become unreachable with a replica of "web", and a function that updates "web". */
function withAbsentReplica({ isMachineUp, failsOver }: { isMachineUp: boolean; failsOver: boolean }) {
  const bench = new AppBench();
  const site = (tag: string): Services => ({
    db: { image: "db:v1" },
    web: { image: `web:${tag}`, ...on("db") },
  });
  deploy(bench, site("v1"));
  Object.assign(bench.replicas()[0], { nodeId: "n2", nodeName: "n2" });
  const old = bench.replicas()[1];
  if (!failsOver) bench.left.add("n1");
  if (isMachineUp) bench.agentless.set("n1", [old.workload]);
  bench.kill("n1");
  bench.advance(10_000);
  bench.log.length = 0;
  return { bench, old, update: (tag: string, ms?: number) => deploy(bench, site(tag), { ms }) };
}

Deno.test("no new image starts while an old container runs on without its agent, even after a failover", () => {
  for (const failsOver of [false, true]) {
    const { bench, update } = withAbsentReplica({ isMachineUp: true, failsOver });
    update("v2");
    assert.deepEqual([bench.phase, bench.log.filter((each) => !each.startsWith("stop"))], ["failed", []]);
    assert.match(bench.latest!.value.problem, /an old replica may still use its database from node "n1"/);
  }
});

Deno.test("the old replica of a dead machine is isolated before the new image starts", () => {
  for (const failsOver of [false, true]) {
    const { bench, old, update } = withAbsentReplica({ isMachineUp: false, failsOver });
    bench.check = () => {
      const isIsolated = bench.latest!.value.isolatedIds.includes(old.workload.id);
      assert(isIsolated || !bench.log.includes("start web.1 v2"));
    };
    update("v2");
    assert.deepEqual([bench.phase, bench.running], ["done", ["db.1 v1", "web.1 v2"]]);
  }
});

Deno.test("the old replica of a dead machine stays isolated in later rollouts, until that machine is back", () => {
  const { bench, old, update } = withAbsentReplica({ isMachineUp: false, failsOver: false });
  const { absentNodes } = bench;
  bench.absentNodes = () => absentNodes.call(bench).map((node) => ({ ...node, workloads: [old.workload] }));
  update("v2");
  bench.check = () => assert(bench.latest!.value.isolatedIds.includes(old.workload.id));
  update("v3");
  assert.deepEqual([bench.phase, bench.running], ["done", ["db.1 v1", "web.1 v3"]]);
  bench.check = () => {};
  bench.down.clear();
  bench.instances.delete(old.workload.id);
  update("v4");
  assert.deepEqual([bench.phase, bench.latest!.value.isolatedIds], ["done", []]);
});

Deno.test("an update does not wait for the dead machine's instance of a replica that has failed over", () => {
  const { bench, old, update } = withAbsentReplica({ isMachineUp: false, failsOver: true });
  // Once the replica is stopped on its new node, the dead node's last report is all that lists it.
  bench.check = () => bench.instances.getOrInsert(old.workload.id, { ...old, isLive: false });
  update("v2", 10_000);
  assert.equal(bench.phase, "done");
});

Deno.test("with start-first, a service runs throughout on its volume and database, and its worker does not", () => {
  const bench = new AppBench();
  const site = (tag: string): Services => ({
    db: DB,
    web: { image: `web:${tag}`, volume: "uploads", startFirst: true, ...on("db") },
    worker: { image: `worker:${tag}`, volume: "uploads", ...on("db") },
  });
  deploy(bench, site("v1"));
  neverTogether(bench, [/worker:v1/, /:v2/]);
  deploy(bench, site("v2"));
  assert.deepEqual(bench.running, ["db.1 v1", "web.1 v2", "worker.1 v2"]);
  assert.deepEqual(bench.log.filter((each) => each.startsWith("halt")), ["halt worker.1 v1"]);
});

Deno.test("deploys in a row never run more than two versions of a service", () => {
  const bench = new AppBench();
  bench.check = () => assert(images(bench).length <= 4, images(bench).join());
  for (let version = 1; version <= 6; version++) {
    deploy(bench, { web: { image: `web:v${version}`, replicas: 2 } }, { ms: 100 });
    while (bench.phase === "rolling") bench.advance(100);
    assert.equal(bench.phase, "done");
  }
});

Deno.test("rollouts that replace each other leave no replicas behind", () => {
  const bench = new AppBench();
  deploy(bench, { web: { image: "web:v1" } });
  bench.check = () => assert(images(bench).filter((each) => each.startsWith("web")).length <= 2);
  for (let version = 2; version <= 6; version++) {
    deploy(bench, { web: { image: `web:v${version}` }, slow: { image: "slow:large" } }, { ms: 10_000 });
    assert.deepEqual(bench.running, ["web.1 v1", `web.1 v${version}`]);
  }
});

Deno.test("a global replica that disappears is not started again before a rollout's records could arrive", () => {
  const bench = new AppBench();
  const node = { id: "n1", name: "n1", cordoned: false } as LiveNode;
  bench.liveNodes = () => [node];
  deploy(bench, { agent: { image: "agent:v1", isGlobal: true } });
  bench.instances.clear();
  bench.changed();
  bench.advance(ARRIVAL_MS - 1_000);
  assert.deepEqual(bench.running, []);
  bench.advance(2_000);
  assert.deepEqual(bench.running, ["agent.1 v1"]);
});
